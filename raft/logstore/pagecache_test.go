package logstore

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/storage/disk/disktest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestAFailedSyncAndARestart checks a restart after a failed sync, when the page cache has an entry that the disk
// lacks. The next process must write that entry again before it acknowledges later ones.
func TestAFailedSyncAndARestart(t *testing.T) {
	for seed := range uint64(10) {
		rig := newCrashRig(t, seed)
		rig.open()
		rig.appendSome(10)
		active := rig.s.files.active().name
		rig.fs.FailSync(func(name string) bool { return name == active })
		rig.appendSome(3)
		if !rig.fs.Failed() {
			t.Fatal("no sync has failed")
		}
		rig.kill(0 /* evictedPercent */)
		rig.open()
		rig.appendSome(20)
		rig.powerCut(0 /* writtenPercent */)
		rig.open()
		rig.discardStore()
	}
}

// TestFailedSyncsKillsAndPowerCuts injects these faults in random order, also
// during Open. Whatever a store has acknowledged, or has returned from Load
// after a start, must never be lost.
func TestFailedSyncsKillsAndPowerCuts(t *testing.T) {
	seeds := size.Choose[uint64](t, 10, 60)
	starts := 0
	for seed := range seeds {
		rig := newCrashRig(t, seed)
		rig.open()
		for range 30 {
			if rig.rng.IntN(4) == 0 {
				rig.failSomeSync()
			}
			switch rig.rng.IntN(8) {
			case 0, 1:
				rig.kill([]int{0, 50, 100}[rig.rng.IntN(3)])
			case 2:
				rig.powerCut([]int{0, 50, 100}[rig.rng.IntN(3)])
			case 3:
				rig.close()
			default:
				rig.appendSome(1 + rig.rng.IntN(40))
				continue
			}
			rig.open()
			starts++
		}
		rig.discardStore()
	}
	if starts < int(seeds)*5 {
		t.Errorf("the store was restarted only %d times, want at least 5 for each seed", starts)
	}
}

// crashRig runs one store after another on a failing disk, and tracks what they must contain.
type crashRig struct {
	t    *testing.T
	seed uint64
	rng  *rand.Rand
	fs   *disktest.FS
	// s is nil while no store is open.
	s  *Store
	id raft.ReplicaKey
	// last is the last index that the store has acknowledged, or that Load has
	// returned after a start. It must never be lost.
	last raft.Index
	// term is the last term that the store has acknowledged, or that Load has
	// returned. It must never be lost either.
	term raft.Term
	// created is true once the replica has been created.
	created bool
	// events describes the events so far, for failure messages.
	events []string
}

func newCrashRig(t *testing.T, seed uint64) *crashRig {
	return &crashRig{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 1)), fs: disktest.New(seed), id: replicaKey(2, 1)}
}

func (m *crashRig) logf(format string, args ...any) {
	m.events = append(m.events, fmt.Sprintf(format, args...))
}

func (m *crashRig) fatalf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("seed %d: %s\n%s", m.seed, fmt.Sprintf(format, args...), strings.Join(m.events, "\n"))
}

func (m *crashRig) options() Options {
	o := testOptions(m.t, m.fs)
	o.SegmentBytes = 16 << 10
	o.EvidenceEvery = time.Hour
	if m.seed%2 == 0 {
		o.EvidenceEvery = time.Millisecond
	}
	o.OnFatal = func(error) {}
	return o
}

// entryData returns the content of an entry. It depends on the term, so that an old entry cannot be mistaken for its
// replacement.
func entryData(i raft.Index, term raft.Term) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%d of term %d. ", i, term), 1+int(i*37%100))
}

// failSomeSync lets one of the next syncs fail.
func (m *crashRig) failSomeSync() {
	namePart, syncsLeft := []string{".log", "", "votes", "segments"}[m.rng.IntN(4)], m.rng.IntN(5)
	m.logf("sync %d of a file %q will fail", syncsLeft+1, namePart)
	m.fs.FailSync(func(name string) bool {
		if strings.Contains(name, namePart) {
			syncsLeft--
		}
		return syncsLeft < 0
	})
}

// open opens the store, retrying after injected failures, and checks its contents.
func (m *crashRig) open() {
	m.t.Helper()
	for attempt := 0; ; attempt++ {
		s, err := Open(m.options())
		if err == nil {
			m.s = s
			break
		}
		m.logf("start: %v", err)
		if !m.fs.Failed() || attempt > 3 {
			m.fatalf("the store does not open: %v", err)
		}
		if m.rng.IntN(2) == 0 {
			m.kill(m.rng.IntN(101))
		} else {
			m.powerCut(m.rng.IntN(101))
		}
	}
	if !m.created {
		m.created = m.s.SetIdentity(Identity{Node: 1}) == nil && m.s.Create(m.id, membership(1)) == nil
		if !m.created {
			m.discardStore()
			m.kill(0 /* evictedPercent */)
			m.open()
		}
		return
	}
	state, err := m.s.Load(m.id)
	if err != nil {
		m.fatalf("load: %v", err)
	}
	m.logf("started: the log ends at %d in term %d", state.Last, state.HardState.Term)
	if m.s.Cut() || state.Suspect || state.Last < m.last || state.HardState.Term < m.term {
		m.fatalf("cut %v, suspect %v, the log ends at %d in term %d. Want at least entry %d and term %d",
			m.s.Cut(), state.Suspect, state.Last, state.HardState.Term, m.last, m.term)
	}
	m.last, m.term = state.Last, state.HardState.Term
	if state.Last < state.First {
		return
	}
	entries, err := m.s.Reader(m.id).Entries(state.First, state.Last+1, 1<<30)
	if err != nil {
		m.fatalf("read: %v", err)
	}
	for _, e := range entries {
		if !bytes.Equal(e.Data, entryData(e.Index, e.Term)) {
			m.fatalf("entry %d of term %d is %.40q", e.Index, e.Term, e.Data)
		}
	}
}

// appendSome appends count entries, but stops early if a sync fails.
func (m *crashRig) appendSome(count int) {
	for range count {
		w := raft.Write{Entries: []raft.Entry{{Index: m.last + 1, Term: m.term, Data: entryData(m.last+1, m.term)}}}
		if m.rng.IntN(10) == 0 {
			w.HardState = &raft.HardState{Term: m.term + 1, Vote: 1}
		}
		if err := appendAndWait(m.s, Write{ID: m.id, Write: w}); err != nil {
			m.logf("append %d: %v", m.last+1, err)
			return
		}
		m.last++
		if w.HardState != nil {
			m.term++
		}
		if m.last%50 == 0 {
			m.s.Compact(m.id, m.last-30)
		}
	}
	m.logf("appended through %d", m.last)
}

// kill simulates the end of the process. The page cache survives, except for the given percentage of its clean pages.
func (m *crashRig) kill(evictedPercent int) {
	m.logf("kill, %d %% of the clean pages are dropped", evictedPercent)
	next := m.fs.AfterKill(evictedPercent)
	m.discardStore()
	m.fs = next
}

func (m *crashRig) powerCut(writtenPercent int) {
	m.logf("power cut, %d %% of what was dirty is on the disk", writtenPercent)
	next := m.fs.AfterPowerCut(writtenPercent)
	m.discardStore()
	m.fs = next
}

// close stops the process in the normal way.
func (m *crashRig) close() {
	m.logf("stop: %v", m.s.Close())
	m.s = nil
	m.kill(100 /* evictedPercent */)
}

// discardStore closes a store whose process is gone.
func (m *crashRig) discardStore() {
	if m.s != nil {
		_ = m.s.Close()
	}
	m.s = nil
}
