package logstore

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// storePair applies the same operations to a Store and to a Model and compares them.
// It waits for every operation, so the state after a crash is known, except for
// compactions, which are not synced.
type storePair struct {
	t          *rapid.T
	fs         *vfs.MemFS
	realStore  *Store
	model      *Model
	modelStore *ModelStore
	term       raft.Term
}

func newStorePair(t *rapid.T) *storePair {
	p := &storePair{t: t, fs: vfs.NewCrashableMem(), model: NewModel()}
	p.open()
	applyToBoth(p, func(s store) error { return s.SetIdentity(Identity{Node: 1}) })
	return p
}

// store has the methods that Store and ModelStore share.
type store interface {
	Append([]Write, func(error))
	Compact(raft.ReplicaKey, raft.Index)
	Create(raft.ReplicaKey, raft.Membership) error
	Remove(raft.ReplicaKey) error
	SetIdentity(Identity) error
	Identity() (Identity, bool)
	MarkSuspect() error
	ClearSuspect(raft.ReplicaKey) error
	Replicas() []Record
	Load(raft.ReplicaKey) (State, error)
	Reader(raft.ReplicaKey) raft.LogReader
	Cut() bool
	Close() error
}

var (
	_ store = (*Store)(nil)
	_ store = (*ModelStore)(nil)
)

func (p *storePair) options() Options {
	return Options{
		Dir: "log", FS: p.fs, Logger: discardLogger(), SegmentBytes: 4 << 10, TailBytes: 2 << 10,
		OnFatal: func(err error) { panic(err) },
	}
}

func (p *storePair) open() {
	var err error
	if p.realStore, err = Open(p.options()); err != nil {
		p.t.Fatalf("open: %v", err)
	}
	if p.modelStore, err = p.model.Open(); err != nil {
		p.t.Fatalf("open model: %v", err)
	}
}

// applyToBoth applies an operation to the store and to the model, and compares the errors.
func applyToBoth(p *storePair, operation func(store) error) {
	p.t.Helper()
	realErr, modelErr := operation(p.realStore), operation(p.modelStore)
	if errorKind(realErr) != errorKind(modelErr) {
		p.t.Fatalf("the store returned %v, but the model returned %v", realErr, modelErr)
	}
}

func errorKind(err error) string {
	var writeErr *WriteError
	switch {
	case err == nil:
		return "none"
	case errors.As(err, &writeErr):
		return "write"
	}
	for _, known := range []error{ErrOldReplica, ErrNoReplica, ErrClosed, raft.ErrCompacted, raft.ErrUnavailable} {
		if errors.Is(err, known) {
			return known.Error()
		}
	}
	return "other: " + err.Error()
}

func (p *storePair) randomID() raft.ReplicaKey {
	return replicaKey(rapid.Uint64Range(2, 4).Draw(p.t, "group"), rapid.Uint64Range(1, 6).Draw(p.t, "replica"))
}

// existingID returns a replica id, usually one that exists.
func (p *storePair) existingID() raft.ReplicaKey {
	records := p.modelStore.Replicas()
	if len(records) == 0 || rapid.IntRange(0, 19).Draw(p.t, "any") == 0 {
		return p.randomID()
	}
	return rapid.SampledFrom(records).Draw(p.t, "replica").ID
}

func (p *storePair) create(*rapid.T) {
	id := p.randomID()
	first := raft.Membership{}
	if rapid.Bool().Draw(p.t, "has first membership") {
		first = membership(1)
	}
	applyToBoth(p, func(s store) error { return s.Create(id, first) })
}

func (p *storePair) remove(*rapid.T) {
	id := p.existingID()
	applyToBoth(p, func(s store) error { return s.Remove(id) })
}

// randomWrite returns a random write that is usually valid: it appends to the log, or overwrites its end.
func (p *storePair) randomWrite(id raft.ReplicaKey) raft.Write {
	var w raft.Write
	state, _ := p.modelStore.Load(id)
	first, last := state.First, state.Last
	if rapid.IntRange(0, 9).Draw(p.t, "reset") == 0 {
		mark := raft.SnapshotMark{Index: last + raft.Index(rapid.IntRange(0, 50).Draw(p.t, "ahead")), Term: p.term, Membership: membership(3)}
		w.Reset = &mark
		first, last = mark.Index+1, mark.Index
	}
	if rapid.IntRange(0, 2).Draw(p.t, "vote") == 0 {
		w.HardState = &raft.HardState{Term: p.term, Vote: raft.ReplicaID(rapid.Uint64Range(0, 3).Draw(p.t, "for"))}
	}
	p.term += raft.Term(rapid.IntRange(0, 1).Draw(p.t, "term"))
	start := last + 1
	switch rapid.IntRange(0, 9).Draw(p.t, "where") {
	case 0, 1:
		start = raft.Index(rapid.Uint64Range(uint64(first), uint64(last+1)).Draw(p.t, "at"))
	case 2:
		start = raft.Index(rapid.Uint64Range(0, uint64(last+3)).Draw(p.t, "at"))
	}
	for i := range rapid.IntRange(0, 60).Draw(p.t, "entries") {
		e := raft.Entry{Index: start + raft.Index(i), Term: p.term, Kind: raft.EntryCommand, Data: []byte(fmt.Sprint("data ", p.term, i))}
		if rapid.IntRange(0, 9).Draw(p.t, "membership") == 0 {
			e.Kind = raft.EntryMembership
			e.Data = encodedMembership(uint64(e.Index))
		}
		w.Entries = append(w.Entries, e)
	}
	return w
}

func (p *storePair) append(*rapid.T) {
	var writes []Write
	seen := map[raft.ReplicaKey]bool{}
	for range rapid.IntRange(1, 3).Draw(p.t, "writes") {
		if id := p.existingID(); !seen[id] {
			seen[id] = true
			writes = append(writes, Write{ID: id, Write: p.randomWrite(id)})
		}
	}
	applyToBoth(p, func(s store) error {
		result := make(chan error, 1)
		s.Append(writes, func(err error) { result <- err })
		p.model.SyncAll()
		return <-result
	})
}

func (p *storePair) compact(*rapid.T) {
	id := p.existingID()
	r := p.modelStore.Reader(id)
	through := raft.Index(rapid.Uint64Range(uint64(r.FirstIndex())-1, uint64(r.LastIndex())+2).Draw(p.t, "through"))
	p.realStore.Compact(id, through)
	p.modelStore.Compact(id, through)
	want := r.FirstIndex()
	if err := wait.Poll(wait.Deadline, func() error {
		if first := p.realStore.Reader(id).FirstIndex(); first != want {
			return fmt.Errorf("the log begins at %d, want %d", first, want)
		}
		return nil
	}); err != nil {
		p.t.Fatal(err)
	}
}

func (p *storePair) markOrClearSuspect(*rapid.T) {
	if rapid.Bool().Draw(p.t, "mark") {
		applyToBoth(p, func(s store) error { return s.MarkSuspect() })
		return
	}
	id := p.existingID()
	applyToBoth(p, func(s store) error { return s.ClearSuspect(id) })
}

func (p *storePair) reopen(*rapid.T) {
	applyToBoth(p, func(s store) error { return s.Close() })
	p.open()
}

// crash loses everything that is not synced. A compaction may or may not have
// reached the disk, so the test repeats in the model those compactions that the store has kept.
func (p *storePair) crash(*rapid.T) {
	firstIndexes := map[raft.ReplicaKey]raft.Index{}
	for _, r := range p.modelStore.Replicas() {
		firstIndexes[r.ID] = p.modelStore.Reader(r.ID).FirstIndex()
	}
	clone := p.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 0, RNG: rand.New(rand.NewPCG(1, 1))})
	if err := p.realStore.Close(); err != nil {
		p.t.Fatalf("close: %v", err)
	}
	p.fs = clone
	p.model.Crash()
	p.open()
	for id, first := range firstIndexes {
		if r := p.realStore.Reader(id); r.FirstIndex() == first && p.modelStore.Reader(id).FirstIndex() != first {
			p.modelStore.Compact(id, first-1)
		}
	}
	if p.realStore.Cut() {
		p.t.Fatal("after a plain crash, the store reports that the log has lost synced frames")
	}
}

// compare checks that the store and the model have the same content.
func (p *storePair) compare(*rapid.T) {
	realRecords, modelRecords := p.realStore.Replicas(), p.modelStore.Replicas()
	if fmt.Sprint(realRecords) != fmt.Sprint(modelRecords) {
		p.t.Fatalf("replicas are %v, in the model %v", realRecords, modelRecords)
	}
	for _, record := range modelRecords {
		p.compareReplica(record.ID)
	}
	if got, want := tailBytes(p.realStore), p.realStore.tails.bytes; got != want {
		p.t.Fatalf("tails hold %d bytes, the budget counts %d", got, want)
	}
}

func (p *storePair) compareReplica(id raft.ReplicaKey) {
	realState, err := p.realStore.Load(id)
	if err != nil {
		p.t.Fatalf("load %v: %v", id, err)
	}
	modelState, err := p.modelStore.Load(id)
	if err != nil {
		p.t.Fatalf("load %v of the model: %v", id, err)
	}
	if got, want := stateText(realState), stateText(modelState); got != want {
		p.t.Fatalf("%v holds\n%s, in the model\n%s", id, got, want)
	}
	realReader, modelReader := p.realStore.Reader(id), p.modelStore.Reader(id)
	for lo := modelReader.FirstIndex() - min(modelReader.FirstIndex(), 2); lo <= modelReader.LastIndex()+1; lo++ {
		realTerm, realErr := realReader.Term(lo)
		modelTerm, modelErr := modelReader.Term(lo)
		if realTerm != modelTerm || errorKind(realErr) != errorKind(modelErr) {
			p.t.Fatalf("%v: term of %d is %d, %v; in the model %d, %v", id, lo, realTerm, realErr, modelTerm, modelErr)
		}
	}
	if modelReader.LastIndex() < modelReader.FirstIndex() {
		return
	}
	lo := raft.Index(rapid.Uint64Range(uint64(modelReader.FirstIndex()), uint64(modelReader.LastIndex())).Draw(p.t, "lo"))
	maxBytes := rapid.IntRange(0, 400).Draw(p.t, "max")
	realEntries, realErr := realReader.Entries(lo, modelReader.LastIndex()+1, maxBytes)
	modelEntries, modelErr := modelReader.Entries(lo, modelReader.LastIndex()+1, maxBytes)
	if !sameEntries(realEntries, modelEntries) || errorKind(realErr) != errorKind(modelErr) {
		p.t.Fatalf("%v: entries from %d are %v, %v; in the model %v, %v", id, lo, realEntries, realErr, modelEntries, modelErr)
	}
}

func stateText(s State) string {
	mark := "none"
	if s.SnapshotMark != nil {
		mark = fmt.Sprintf("%+v", *s.SnapshotMark)
	}
	s.SnapshotMark = nil
	return fmt.Sprintf("%+v mark %s", s, mark)
}

// TestModelAgreesWithStore applies random operations to a Model and to a real Store, and compares them after each one.
func TestModelAgreesWithStore(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newStorePair(t)
		defer func() {
			if err := p.realStore.Close(); err != nil {
				t.Fatalf("close: %v", err)
			}
		}()
		t.Repeat(map[string]func(*rapid.T){
			"create": p.create, "append": p.append, "append2": p.append, "append3": p.append,
			"compact": p.compact, "remove": p.remove, "suspect": p.markOrClearSuspect,
			"reopen": p.reopen, "crash": p.crash,
			"": p.compare,
		})
	})
}
