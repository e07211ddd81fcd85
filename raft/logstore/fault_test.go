package logstore

import (
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// isSync reports whether the operation is a sync.
func isSync(op errorfs.Op) bool {
	return op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
}

func isSegmentOp(op errorfs.Op) bool { return strings.HasSuffix(op.Path, ".log") }

// brokenDisk fails the n-th matching operation after it is armed, and, if sticky is true, all later ones too.
type brokenDisk struct {
	armed   atomic.Bool
	opsLeft atomic.Int64
	sticky  bool
	match   func(errorfs.Op) bool
	err     error
}

func (d *brokenDisk) String() string { return "broken disk" }

func (d *brokenDisk) MaybeError(op errorfs.Op) error {
	if !d.armed.Load() || !d.match(op) {
		return nil
	}
	left := d.opsLeft.Add(-1)
	staysBroken := left < 0 && d.sticky
	if left == 0 || staysBroken {
		return d.err
	}
	return nil
}

// fatalCounter counts the calls of OnFatal.
type fatalCounter struct {
	mu   sync.Mutex
	errs []error
	// called is closed by the first call.
	called chan struct{}
}

func newFatalCounter() *fatalCounter { return &fatalCounter{called: make(chan struct{})} }

func (f *fatalCounter) onFatal(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.errs = append(f.errs, err)
	if len(f.errs) == 1 {
		close(f.called)
	}
}

func (f *fatalCounter) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.errs)
}

// appendUntilDiskFails appends to a store on a disk that fails at the n-th operation. The store must call OnFatal once, and
// acknowledge nothing afterwards. All acknowledged writes must survive a power failure. The function reports whether the
// disk failed at all.
func appendUntilDiskFails(t *testing.T, disk *brokenDisk, n int64) (failed bool) {
	t.Helper()
	const last = 120
	mem := vfs.NewCrashableMem()
	fatal := newFatalCounter()
	o := testOptions(t, errorfs.Wrap(mem, disk))
	o.OnFatal = fatal.onFatal
	o.SegmentBytes = 256 << 10
	o.EvidenceEvery = time.Millisecond
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	if err := s.SetIdentity(Identity{Node: 1}); err != nil {
		t.Fatal(err)
	}
	mustCreate(t, s, id)
	disk.opsLeft.Store(n)
	disk.armed.Store(true)
	var acked raft.Index
	var term raft.Term
	for i := raft.Index(1); i <= last; i++ {
		e := raft.Entry{Index: i, Term: 1, Data: make([]byte, 8<<10)}
		w := raft.Write{Entries: []raft.Entry{e}}
		if i%10 == 0 {
			w.HardState = &raft.HardState{Term: raft.Term(i), Vote: 1}
		}
		err := appendAndWait(s, Write{ID: id, Write: w})
		if err == nil {
			if failed {
				t.Fatalf("failure at operation %d: entry %d was acknowledged after a failure", n, i)
			}
			acked = i
			if w.HardState != nil {
				term = w.HardState.Term
			}
			if i%20 == 0 {
				s.Compact(id, i-10)
			}
			continue
		}
		failed = true
	}
	if failed {
		select {
		case <-fatal.called:
		case <-time.After(testDeadline):
			t.Fatalf("failure at operation %d: appends failed but OnFatal was not called", n)
		}
		if err := s.Close(); err == nil {
			t.Errorf("failure at operation %d: a failed store closes without an error", n)
		}
	}
	clone := mem.CrashClone(vfs.CrashCloneCfg{RNG: rand.New(rand.NewPCG(1, 1))})
	if !failed {
		failed = s.Close() != nil // The failure may happen during Close.
	}
	disk.armed.Store(false)
	o = testOptions(t, clone)
	s = mustOpen(t, o)
	defer mustClose(t, s)
	state, err := s.Load(id)
	if err != nil {
		t.Fatalf("failure at operation %d: %v", n, err)
	}
	if s.Cut() || state.Last < acked || state.HardState.Term < term {
		t.Fatalf("failure at operation %d: after a power cut the log ends at %d in term %d (cut %v); entry %d and term %d were acknowledged", n, state.Last, state.HardState.Term, s.Cut(), acked, term)
	}
	if fatal.count() > 1 {
		t.Fatalf("failure at operation %d: OnFatal was called %d times", n, fatal.count())
	}
	return failed
}

func TestFailedDiskStopsTheStoreOnce(t *testing.T) {
	for name, disk := range map[string]struct {
		sticky bool
		err    error
		match  func(errorfs.Op) bool
	}{
		"fsync of the log fails once": {sticky: false, err: syscall.EIO, match: func(op errorfs.Op) bool { return isSync(op) && isSegmentOp(op) }},
		"fsync of the votes fails":    {sticky: false, err: syscall.EIO, match: func(op errorfs.Op) bool { return isSync(op) && strings.HasSuffix(op.Path, "votes") }},
		"fsync of the evidence fails": {sticky: false, err: syscall.EIO, match: func(op errorfs.Op) bool { return isSync(op) && strings.HasSuffix(op.Path, "evidence") }},
		"disk is full":                {sticky: true, err: syscall.ENOSPC, match: func(op errorfs.Op) bool { return op.Kind.ReadOrWrite() == errorfs.OpIsWrite }},
	} {
		t.Run(name, func(t *testing.T) {
			failures := 0
			for _, n := range []int64{1, 2, 3, 4, 5, 7, 10, 11, 23, 50, 75, 100, 150, 200, 300} {
				if appendUntilDiskFails(t, &brokenDisk{sticky: disk.sticky, err: disk.err, match: disk.match}, n) {
					failures++
				}
			}
			if failures == 0 {
				t.Error("the disk never failed, so the test proves nothing")
			}
		})
	}
}

// syncGate counts the syncs of the log once it is armed, and blocks them until
// the channel opened is closed.
type syncGate struct {
	armed  atomic.Bool
	syncs  atomic.Int64
	opened chan struct{}
}

func (g *syncGate) String() string { return "gate" }

func (g *syncGate) MaybeError(op errorfs.Op) error {
	if g.armed.Load() && isSync(op) && isSegmentOp(op) {
		g.syncs.Add(1)
		<-g.opened
	}
	return nil
}

func TestWritesQueuedDuringASyncShareTheNextSync(t *testing.T) {
	g := &syncGate{opened: make(chan struct{})}
	s := mustOpen(t, testOptions(t, errorfs.Wrap(vfs.NewMem(), g)))
	defer mustClose(t, s)
	const n = 200
	var ids []raft.ReplicaKey
	for i := range uint64(n) {
		ids = append(ids, replicaKey(2+i, 1))
	}
	mustCreate(t, s, ids...)
	g.armed.Store(true)
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Add(1)
		s.Append([]Write{{ID: id, Write: raft.Write{Entries: entriesOf(1, 1, 1)}}}, func(err error) {
			if err != nil {
				t.Error(err)
			}
			wg.Done()
		})
	}
	close(g.opened)
	wg.Wait()
	// Four syncs are allowed: the one that the gate has blocked, the next one, one
	// for all remaining writes, and one as a margin.
	if syncs := g.syncs.Load(); syncs > 4 {
		t.Errorf("%d appends took %d syncs", n, syncs)
	}
}

func TestAppendBlocksWhenTooMuchIsQueued(t *testing.T) {
	g := &syncGate{opened: make(chan struct{})}
	o := testOptions(t, errorfs.Wrap(vfs.NewMem(), g))
	o.QueueBytes = 10 << 10
	s := mustOpen(t, o)
	defer mustClose(t, s)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	g.armed.Store(true)
	const n = 20
	var queued, acked atomic.Int64
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := raft.Index(1); i <= n; i++ {
			e := raft.Entry{Index: i, Term: 1, Data: make([]byte, 8<<10)}
			s.Append([]Write{{ID: id, Write: raft.Write{Entries: []raft.Entry{e}}}}, func(error) { acked.Add(1) })
			queued.Add(1)
		}
	}()
	// While the sync is blocked, the writer takes requests from the queue at most
	// twice, so the queue fills up.
	wait.For(t, "the queue is full", func() bool { s.queue.mu.Lock(); defer s.queue.mu.Unlock(); return s.queue.bytes > o.QueueBytes })
	if q := queued.Load(); q == n {
		t.Errorf("all %d appends were queued without blocking", q)
	}
	close(g.opened)
	<-done
	wait.For(t, "all writes are acknowledged", func() bool { return acked.Load() == n })
}

func TestCloseAnswersWhatIsQueued(t *testing.T) {
	g := &syncGate{opened: make(chan struct{})}
	s := mustOpen(t, testOptions(t, errorfs.Wrap(vfs.NewMem(), g)))
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	g.armed.Store(true)
	results := make(chan error, 100)
	for i := raft.Index(1); i <= 100; i++ {
		s.Append([]Write{{ID: id, Write: raft.Write{Entries: entriesOf(i, i, 1)}}}, func(err error) { results <- err })
	}
	time.AfterFunc(10*time.Millisecond, func() { close(g.opened) })
	mustClose(t, s)
	for range 100 {
		if err := <-results; err != nil && !errors.Is(err, ErrClosed) {
			t.Errorf("a queued append failed with %v, want success or ErrClosed", err)
		}
	}
}
