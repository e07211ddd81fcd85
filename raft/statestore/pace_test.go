package statestore

import (
	"errors"
	"path"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestCompactionsRestOnlyAfterTheyWereIdle(t *testing.T) {
	p, now := new(compactionPace), time.Unix(1000, 0)
	for _, step := range []struct{ idle, work, rests time.Duration }{
		{time.Hour, 100 * time.Millisecond, 300 * time.Millisecond},
		{time.Hour, time.Minute, restsMax},
		{idleFrom / 2, time.Minute, 0},
		{time.Second, time.Minute, time.Second / 2},
	} {
		now = now.Add(step.idle)
		rests := p.restAt(now)
		for range step.work / time.Millisecond {
			now = now.Add(time.Millisecond)
			rest := p.restAt(now)
			now, rests = now.Add(rest), rests+rest
		}
		if rests != step.rests {
			t.Errorf("idle for %v, then %v of work: it rests for %v, want %v", step.idle, step.work, rests, step.rests)
		}
	}
}

// TestCompactionsArePaced fails if Pebble renames the category of their files.
func TestCompactionsArePaced(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	e := s.engine.(*pebbleEngine)
	for i := range raft.Index(2) {
		put(t, s.Replica(key(2, 1)), 1+i, "key=value")
		flush(t, s)
	}
	err := e.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)
	if closeTest(t, s); err != nil || e.options.FS.(*pacedFS).pace.last.IsZero() {
		t.Fatalf("no write of a compaction was seen: %v", err)
	}
}

// TestOpeningWaitsForNoRest: if a compaction is due, pebble.Open waits for it.
func TestOpeningWaitsForNoRest(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	closeTest(t, openTest(t, o))
	leaveACompactionDue(t, o)
	s := openTest(t, o)
	e := s.engine.(*pebbleEngine)
	compactions := e.db.Metrics().Compact.Count
	closeTest(t, s)
	if compactions == 0 {
		t.Fatal("Pebble has not compacted while it opened")
	}
	if !e.options.FS.(*pacedFS).pace.last.IsZero() {
		t.Error("the compaction was paced")
	}
}

// leaveACompactionDue piles up files in level 0 of a closed store.
func leaveACompactionDue(t *testing.T, o Options) {
	po := o.pebbleOptions(nil)
	po.DisableAutomaticCompactions, po.Logger = true, disk.NewStop(o.Logger, o.OnFatal).Logger()
	db, err := pebble.Open(path.Join(o.Dir, "pebble"), po)
	if err != nil {
		t.Fatal(err)
	}
	for range po.L0CompactionThreshold {
		if err := errors.Join(db.Set([]byte("key"), nil, pebble.NoSync), db.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	closeTest(t, db)
}

func TestAFlushRestsUnlessCommitsPileUp(t *testing.T) {
	for i, c := range []struct {
		drain  time.Duration // of the first buffer
		pileUp func(*buffers)
		rests  time.Duration
	}{
		{20 * time.Millisecond, func(*buffers) {}, drainRest * 20 * time.Millisecond},
		{time.Second, func(*buffers) {}, flushRestsMax - time.Second},
		{time.Second, func(s *buffers) { s.addUnflushed(s.budget / hurryPart) }, 0},
		{time.Second, (*buffers).askForFlush, 0},
	} {
		bubble.Test(t, func(t *testing.T) {
			s := newBuffers(nil, memTableBytesMin, 1, newHotTable(0), nil, nil)
			var prefix [prefixBytes]byte
			first := s.of(prefix[:])
			prefix[0]++
			s.of(prefix[:])
			first.drained = make(chan struct{})
			time.AfterFunc(c.drain, func() { close(first.drained) })
			c.pileUp(s)
			began := time.Now()
			if err := s.drainSlowly(); err != nil || time.Since(began) != c.drain+c.rests {
				t.Errorf("case %d takes %v: %v", i, time.Since(began), err)
			}
		})
	}
}

// TestNobodyWaitsForARestingDrain: the first drain of a flush takes a second to begin, so it owes a long rest.
func TestNobodyWaitsForARestingDrain(t *testing.T) {
	for name, needsIt := range map[string]func(resting, other *buffer) error{
		"its replica":   func(resting, _ *buffer) error { return resting.drain() },
		"the store":     func(resting, other *buffer) error { return errors.Join(other.drain(), resting.set.drain()) },
		"another drain": func(_, other *buffer) error { return other.set.drainAll(hurry, other) },
	} {
		bubble.Test(t, func(t *testing.T) {
			s := openTest(t, testOptions(t, vfs.NewMem()))
			defer closeTest(t, s)
			set, a, b := s.engine.(*pebbleEngine).buffers, s.Replica(key(2, 1)), s.Replica(key(3, 1))
			put(t, a, 1, "key=value")
			put(t, b, 1, "key=value")
			set.slots <- struct{}{}
			flushed := make(chan error)
			go func() { flushed <- set.drainSlowly() }()
			time.Sleep(time.Second)
			<-set.slots
			time.Sleep(time.Second + restStep/2)
			if a.BufferedBytes() == 0 {
				t.Error("the drain does not rest")
			}
			began := time.Now()
			if err := needsIt(set.of(a.prefix), set.of(b.prefix)); err != nil || time.Since(began) > 0 {
				t.Errorf("%s waits for %v: %v", name, time.Since(began), err)
			}
			if err := <-flushed; err != nil {
				t.Error(err)
			}
		})
	}
}
