package statestore

import (
	"errors"
	"path"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// TestCompactionsRestOnlyAfterTheyWereIdle checks that the total pause of compactions is limited by the budget that
// they have earned while idle.
func TestCompactionsRestOnlyAfterTheyWereIdle(t *testing.T) {
	p, now := new(compactionPace), time.Unix(1000, 0)
	for _, step := range []struct{ idle, work, wantPause time.Duration }{
		{idle: time.Hour, work: 100 * time.Millisecond, wantPause: 300 * time.Millisecond},
		{idle: time.Hour, work: time.Minute, wantPause: pausesMax},
		{idle: idleTimeMin / 2, work: time.Minute, wantPause: 0},
		{idle: time.Second, work: time.Minute, wantPause: time.Second / 2},
	} {
		now = now.Add(step.idle)
		pauses := p.pauseAt(now)
		for range step.work / time.Millisecond {
			now = now.Add(time.Millisecond)
			pause := p.pauseAt(now)
			now = now.Add(pause)
			pauses += pause
		}
		if pauses != step.wantPause {
			t.Errorf("idle for %v, then %v of work: the compaction pauses for %v, want %v", step.idle, step.work, pauses, step.wantPause)
		}
	}
}

// TestCompactionsArePaced fails if Pebble renames the write category of compaction files.
func TestCompactionsArePaced(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	e := s.engine.(*pebbleEngine)
	for i := range raft.Index(2) {
		put(t, s.Replica(key(2, 1)), 1+i, "key=value")
		flush(t, s)
	}
	err := e.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false /* parallelize */)
	if closeTest(t, s); err != nil || e.options.FS.(*pacedFS).pace.lastWrite.IsZero() {
		t.Fatalf("no write of a compaction was seen: %v", err)
	}
}

// TestOpeningDoesNotWaitForPacing checks that compactions are not paced during Open, because
// pebble.Open waits for one that is due.
func TestOpeningDoesNotWaitForPacing(t *testing.T) {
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
	if !e.options.FS.(*pacedFS).pace.lastWrite.IsZero() {
		t.Error("the compaction was paced")
	}
}

// leaveACompactionDue piles up files in level 0 of a closed store.
func leaveACompactionDue(t *testing.T, o Options) {
	po := o.pebbleOptions(nil)
	po.DisableAutomaticCompactions = true
	po.Logger = pebblefiles.NewLogger(disk.NewStop(o.Logger, o.OnFatal))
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

// TestAFlushRestsUnlessCommitsPileUp checks that a background flush pauses between two buffers, but not if the next
// flush is due or will be soon.
func TestAFlushRestsUnlessCommitsPileUp(t *testing.T) {
	for i, c := range []struct {
		// drainTime is how long the drain of the first buffer takes.
		drainTime time.Duration
		pileUp    func(*buffers)
		wantPause time.Duration
	}{
		{20 * time.Millisecond, func(*buffers) {}, drainPauseFactor * 20 * time.Millisecond},
		{time.Second, func(*buffers) {}, flushPausesMax - time.Second},
		{time.Second, func(s *buffers) { s.addUnflushed(s.budgetBytes / hurryPart) }, 0},
		{time.Second, (*buffers).askForFlush, 0},
	} {
		bubble.Test(t, func(t *testing.T) {
			s := newBuffers(nil, memTableBytesMin, 1 /* drainsAtOnce */, newHotTable(0), nil, nil)
			var prefix [prefixBytes]byte
			first := s.forKey(prefix[:])
			prefix[0]++
			s.forKey(prefix[:])
			first.drained = make(chan struct{})
			time.AfterFunc(c.drainTime, func() { close(first.drained) })
			c.pileUp(s)
			start := time.Now()
			if err := s.drainSlowly(); err != nil || time.Since(start) != c.drainTime+c.wantPause {
				t.Errorf("in case %d the flush takes %v (error: %v), want the time of the drain plus the expected pause", i, time.Since(start), err)
			}
		})
	}
}

// TestNobodyWaitsForARestingDrain checks that a drain stops pausing when a caller waits for it, or for its slot.
// The first drain of the flush is delayed by a second, so a long pause is due.
func TestNobodyWaitsForARestingDrain(t *testing.T) {
	for name, waitForDrain := range map[string]func(pausing, other *buffer) error{
		"its replica":   func(pausing, _ *buffer) error { return pausing.drain() },
		"the store":     func(pausing, other *buffer) error { return errors.Join(other.drain(), pausing.owner.drain()) },
		"another drain": func(_, other *buffer) error { return other.owner.drainAll(noPause, other) },
	} {
		bubble.Test(t, func(t *testing.T) {
			s := openTest(t, testOptions(t, vfs.NewMem()))
			defer closeTest(t, s)
			allBuffers, a, b := s.engine.(*pebbleEngine).buffers, s.Replica(key(2, 1)), s.Replica(key(3, 1))
			put(t, a, 1, "key=value")
			put(t, b, 1, "key=value")
			allBuffers.slots <- struct{}{}
			flushed := make(chan error)
			go func() { flushed <- allBuffers.drainSlowly() }()
			time.Sleep(time.Second)
			<-allBuffers.slots
			time.Sleep(time.Second + pauseStep/2)
			if a.BufferedBytes() == 0 {
				t.Error("the drain does not pause")
			}
			start := time.Now()
			if err := waitForDrain(allBuffers.forKey(a.prefix), allBuffers.forKey(b.prefix)); err != nil || time.Since(start) > 0 {
				t.Errorf("%s waits for %v (error: %v), want no wait", name, time.Since(start), err)
			}
			if err := <-flushed; err != nil {
				t.Error(err)
			}
		})
	}
}
