package statestore

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// TestViewsUnderCommitsAndDrains reads views while batches are committed and buffers are
// drained. Each batch writes the same number to all keys. No view may show two different
// numbers, whichever method reads it.
func TestViewsUnderCommitsAndDrains(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	keys := []string{"a", "b", "c", "d"}
	write := func(n int) {
		b := r.NewBatch()
		for _, k := range keys {
			b.Set([]byte(k), fmt.Appendf(nil, "%d%s", n, bytes.Repeat([]byte(" "), n%9)))
		}
		b.SetApplied(1, 1 /* term */, membership())
		if err := b.Commit(); err != nil {
			t.Error(err)
		}
	}
	write(0)
	stop := make(chan struct{})
	var workers sync.WaitGroup
	for range 2 {
		workers.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				checkViewHasOneNumber(t, r, keys)
			}
		})
	}
	workers.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(time.Millisecond):
				if err := s.engine.(*pebbleEngine).drain(); err != nil {
					t.Error(err)
				}
			}
		}
	})
	for n := range 3000 {
		write(n)
	}
	close(stop)
	workers.Wait()
}

func checkViewHasOneNumber(t *testing.T, r *Replica, keys []string) {
	v, err := r.View()
	if err != nil {
		t.Error(err)
		return
	}
	defer func() {
		if err := v.Close(); err != nil {
			t.Error(err)
		}
	}()
	seenValues := make(map[string]bool)
	for _, k := range keys {
		value, ok, err := v.Get([]byte(k))
		if err != nil || !ok {
			t.Errorf("Get(%s) returned ok=%v and error %v, want an existing key", k, ok, err)
		}
		seenValues[string(value)] = true
	}
	iter := v.NewIter(nil, nil)
	for ok := iter.First(); ok; ok = iter.Next() {
		seenValues[string(iter.Value())] = true
	}
	if err := iter.Close(); err != nil {
		t.Error(err)
	}
	if len(seenValues) != 1 {
		t.Errorf("a view saw the values %v, want the same value for all keys", seenValues)
	}
}

// TestOverwritesCauseAFlush overwrites one key until MemTableBytes have been committed. This
// must cause a flush although the buffer is nearly empty, because the Raft log still holds
// all those writes.
func TestOverwritesCauseAFlush(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	flushed := make(chan struct{}, 1)
	o.OnFlushed = func() {
		select {
		case flushed <- struct{}{}:
		default:
		}
	}
	s := openTest(t, o)
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	value := string(make([]byte, 10<<10))
	for range o.MemTableBytes/(10<<10) + 2 {
		put(t, r, 1, "k="+value)
	}
	select {
	case <-flushed:
	case <-time.After(testDeadline):
		t.Fatal("nothing was flushed")
	}
	if index, err := r.DurableApplied(); err != nil || index != 1 {
		t.Fatalf("the durable index is %d (error: %v), want 1", index, err)
	}
}

// TestBuffersStayWithinTheirBudget fills the buffers of many replicas.
func TestBuffersStayWithinTheirBudget(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	o.MemTableBytes = 8 << 20
	s := openTest(t, o)
	defer closeTest(t, s)
	buffers := s.engine.(*pebbleEngine).buffers
	value := string(make([]byte, 1000))
	for n := range 20_000 {
		put(t, s.Replica(key(uint64(2+n%20), 1)), 1, fmt.Sprintf("k%d=%s", n, value))
		if n%1000 != 0 {
			continue
		}
		bufferedBytes := 0
		for _, b := range buffers.all {
			b.mu.RLock()
			for _, t := range []*memtable.Table{b.memtable, b.older} {
				if t != nil {
					bufferedBytes += t.Bytes()
				}
			}
			b.mu.RUnlock()
		}
		// Each replica that begins to write reduces the others' share of the budget, but their buffers keep what
		// they already hold. So the limit has some slack.
		if limit := 2*buffers.budgetBytes*13/10 + 20*bufferBytesMin; bufferedBytes > limit {
			t.Fatalf("%d bytes are buffered, want at most %d", bufferedBytes, limit)
		}
	}
}

// TestCloseReturnsWhenTheDiskFailsUnderADrain lets the disk fail while the buffers hold
// more than Pebble's memtables can take.
func TestCloseReturnsWhenTheDiskFailsUnderADrain(t *testing.T) {
	for range 5 {
		var isFailing atomic.Bool
		o := testOptions(t, errorfs.Wrap(vfs.NewCrashableMem(), observer(func(errorfs.Op) error {
			if isFailing.Load() {
				return syscall.EIO
			}
			return nil
		})))
		o.OnFatal = func(error) {}
		o.MemTableBytes = 256 << 10
		s := openTest(t, o)
		for g := range uint64(64) {
			put(t, s.Replica(key(10+g, 1)), 1, "k="+strings.Repeat("v", 40_000))
		}
		isFailing.Store(true)
		closed := make(chan error, 1)
		go func() { closed <- s.Close() }()
		select {
		case err := <-closed:
			if err == nil {
				t.Fatal("Close returned no error, although the disk has failed")
			}
		case <-time.After(testDeadline):
			t.Fatal("Close hangs")
		}
	}
}

// TestARangeDeletionCoversCommitsMadeWhileItsBatchWasOpen checks that a batch that deletes a range also affects what
// was committed while it was open.
func TestARangeDeletionCoversCommitsMadeWhileItsBatchWasOpen(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1", "b=1")
		b := r.NewBatch()
		b.DeleteRange([]byte("a"), []byte("b"))
		b.Set([]byte("b"), []byte("2"))
		b.SetApplied(3, 1 /* term */, membership())
		put(t, r, 2, "a=x", "b=x")
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
		wantContent(t, r, "b=2")
		if index, _, _, err := r.Applied(); err != nil || index != 3 {
			t.Fatalf("the applied index is %d (error: %v), want 3", index, err)
		}
	})
}

func TestAnEmptyUpperBoundIsABound(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1")
		if got := content(t, r.NewIter(nil, []byte{})); got != "" {
			t.Fatalf("an iterator with an empty upper bound finds %q, want nothing", got)
		}
	})
}

func TestACommitAfterCloseIsRefused(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=1")
	closeTest(t, s)
	b := r.NewBatch()
	b.Set([]byte("b"), []byte("2"))
	b.SetApplied(2, 1 /* term */, membership())
	if err := b.Commit(); !errors.Is(err, ErrClosed) {
		t.Fatalf("Commit after Close returned %v, want ErrClosed", err)
	}
}

// TestOnlyAFlushResetsTheCount checks that a drain without a flush does not reset the count
// of unflushed bytes, because it frees nothing in the Raft log.
func TestOnlyAFlushResetsTheCount(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	put(t, s.Replica(key(2, 1)), 1, "a=1")
	// EachApplied drains the buffers, but does not flush.
	if err := s.EachApplied(func(raft.ReplicaKey, raft.Index) {}); err != nil {
		t.Fatal(err)
	}
	unflushed := &s.engine.(*pebbleEngine).buffers.unflushedBytes
	if unflushed.Load() == 0 {
		t.Fatal("a drain has reset the count")
	}
	if err := s.Flush(); err != nil || unflushed.Load() != 0 {
		t.Fatalf("%d bytes count as unflushed after a flush (error: %v), want 0", unflushed.Load(), err)
	}
}

// TestCommitsGoOnDuringAFlush blocks the drain of a flush at its end. Commits continue and
// reads see them, but the flush does not make them durable.
func TestCommitsGoOnDuringAFlush(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=1")
	// The channel is unbuffered, so a drain waits for the test at its start and at its end.
	slots := make(chan struct{})
	buffers := s.engine.(*pebbleEngine).buffers
	buffers.slots = slots
	flushed := make(chan error, 1)
	go func() { flushed <- s.Flush() }()
	select {
	case <-slots:
	case err := <-flushed:
		t.Fatalf("Flush returned %v before any drain had taken a slot", err)
	}
	put(t, r, 2, "a=2")
	wantContent(t, r, "a=2")
	select {
	case err := <-flushed:
		// Release the drain, so that Close does not wait for it.
		slots <- struct{}{}
		t.Fatalf("Flush returned %v before the drain had ended", err)
	case slots <- struct{}{}:
	}
	if err := <-flushed; err != nil {
		t.Fatal(err)
	}
	buffers.slots = make(chan struct{}, 1)
	if index, err := r.DurableApplied(); err != nil || index != 1 {
		t.Fatalf("the durable index is %d (%v), want 1: the flush must exclude later commits", index, err)
	}
	wantContent(t, r, "a=2")
}

// TestCommitsGoOnWhileAFlushWaits checks that commits continue while a flush waits for the
// drain of the previous one.
func TestCommitsGoOnWhileAFlushWaits(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=1")
	// The channel is unbuffered, so a drain waits for the test at its start and at its end.
	slots := make(chan struct{})
	s.engine.(*pebbleEngine).buffers.slots = slots
	flushed := make(chan error, 2)
	go func() { flushed <- s.Flush() }()
	<-slots
	go func() { flushed <- s.Flush() }()
	committed := make(chan struct{})
	go func() {
		defer close(committed)
		// The second flush begins to wait long before the last of these commits.
		for i := range 10_000 {
			put(t, r, raft.Index(i+2), "a=2")
		}
	}()
	select {
	case <-committed:
	case <-time.After(testDeadline):
		t.Error("commits are blocked by the waiting flush")
	}
	slots <- struct{}{}
	<-slots
	slots <- struct{}{}
	for range 2 {
		if err := <-flushed; err != nil {
			t.Fatal(err)
		}
	}
	s.engine.(*pebbleEngine).buffers.slots = make(chan struct{}, 1)
	<-committed
	wantContent(t, r, "a=2")
}
