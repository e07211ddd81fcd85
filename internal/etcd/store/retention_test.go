package store

import (
	"errors"
	"fmt"
	"math"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// putTimes overwrites a key without letting time pass.
func (w *world) putTimes(count, size int) {
	w.t.Helper()
	for range count {
		w.put("k", make([]byte, size))
	}
}

// settle runs sweeps until none is planned.
func (w *world) settle() {
	w.t.Helper()
	for n := 0; w.nextSweepAt() != 0; n++ {
		if n == 1000 {
			w.t.Fatal("the etcd does not become idle")
		}
		w.advance(w.nextSweepAt() - w.now)
	}
}

func (w *world) expectCompacted(want int64) {
	w.t.Helper()
	if got := w.info().Compacted; got != want {
		w.t.Fatalf("the etcd is compacted up to %d, want %d", got, want)
	}
}

func TestAnEtcdCompactsItselfAfterADelay(t *testing.T) {
	w := newWorld(t, Settings{KeepRevisions: 16})
	w.putTimes(17, 1000)
	if w.nextSweepAt() != 0 {
		t.Fatal("a compaction is planned for a history that is hardly too long")
	}
	w.putTimes(182, 1000)
	w.advance(compactAfterMs - 1)
	w.expectCompacted(0)
	w.settle()
	w.expectCompacted(200 - 16)
	if a := must(w, ReadEvents, &EventsQuery{End: everything, From: 184, Through: 200}); len(a.List) != 17 || w.info().Bytes > 19_000 {
		t.Errorf("%d revisions and %d bytes are left, want 17 revisions and no more", len(a.List), w.info().Bytes)
	}
	if lost := w.lostPages(); lost != 0 {
		t.Errorf("%d pages have leaked", lost)
	}
}

func TestAPlannedCompactionGivesWay(t *testing.T) {
	for name, c := range map[string]struct {
		intervene     func(*world)
		wantCompacted int64
	}{
		"off":      {func(w *world) { must(w, Configure, &Settings{KeepRevisions: KeepAll}) }, 0},
		"raised":   {func(w *world) { must(w, Configure, &Settings{KeepRevisions: math.MaxInt64}) }, 0},
		"other":    {func(w *world) { must(w, Configure, &Settings{MaxRate: 5}) }, 90},
		"a client": {func(w *world) { must(w, Compact, &pb.CompactionRequest{Revision: 100}) }, 100},
		"held": {func(w *world) {
			must(w, Hold, &HeldRevision{Revision: 2})
			w.advance(compactAfterMs)
			w.advance(HoldMs - compactAfterMs - 1)
			w.expectCompacted(2)
		}, 90},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, Settings{KeepRevisions: 10})
			w.putTimes(99, 1)
			c.intervene(w)
			w.settle()
			w.expectCompacted(c.wantCompacted)
		})
	}
}

// TestNoWriterFillsAnEtcdThatCompactsItself writes many times the etcd's limit while the clock stands still, so no
// sweep helps.
func TestNoWriterFillsAnEtcdThatCompactsItself(t *testing.T) {
	for _, c := range []struct{ writes, keys, size, limitMiB int }{{3000, 1, 1000, 1}, {40, 1, 100_000, 1}, {40, 1000, 40, 1}, {20, 100, 40_000, 32}} {
		w := newWorld(t, Settings{MaxBytes: int64(c.limitMiB) << 20, MaxRequestBytes: RequestBytesMax, KeepRevisions: 3, MaxTxnOps: 1000})
		w.commit()
		w.fetched = make(map[string]bool)
		must(w, Hold, &HeldRevision{Revision: 1})
		q := new(pb.TxnRequest)
		for i := range c.keys {
			q.Success = append(q.Success, putOp(&pb.PutRequest{Key: fmt.Append(nil, i), Value: make([]byte, c.size)}))
		}
		for range c.writes {
			revision := must(w, Txn, q).Header.Revision
			old := must(w, Range, &pb.RangeRequest{Key: []byte("0"), Revision: max(2, revision-3)})
			if len(old.Kvs) != 1 || len(old.Kvs[0].Value) != c.size {
				t.Fatalf("%+v: the oldest kept revision has %.100v", c, old)
			}
			w.commit()
		}
		if lost := w.lostPages(); lost != 0 {
			t.Errorf("%+v: %d pages have leaked", c, lost)
		}
	}
}

func TestAFullEtcdRecoversInSmallSteps(t *testing.T) {
	w := newWorld(t, Settings{MaxBytes: 1 << 20})
	q := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 100)}
	for err := error(nil); !errors.Is(err, rpctypes.ErrGRPCNoSpace); {
		_, err = do(w, Put, q)
	}
	isNearlyFull := func() bool {
		w.commit()
		stored := w.records[Key(testName)]
		_, isNearlyFull := NearlyFull([]byte(Key(testName)), byte(stored.Kind), stored.Body)
		return isNearlyFull
	}
	must(w, Configure, &Settings{KeepRevisions: 10})
	must(w, Put, q)
	if !isNearlyFull() {
		t.Errorf("two writes have swept the etcd down to %d bytes, want small steps", w.info().Bytes)
	}
	w.settle()
	if info := w.info(); info.Bytes > 3000 || isNearlyFull() {
		t.Errorf("the etcd is %+v, want about ten revisions", info)
	}
}

func TestExpiredLeasesCountAsRevisionsToCompact(t *testing.T) {
	w := newWorld(t, Settings{KeepRevisions: 1})
	for id := int64(1); id <= 10; id++ {
		must(w, Grant, &pb.LeaseGrantRequest{ID: id, TTL: 600})
		must(w, Put, &pb.PutRequest{Key: fmt.Append(nil, id), Lease: id})
	}
	w.settle()
	w.expectCompacted(20)
}

func TestARestoredEtcdKeepsItsSettings(t *testing.T) {
	w := newWorld(t, Settings{KeepRevisions: 5, MaxTxnOps: 200})
	w.putTimes(20, 1)
	want := w.info().Settings
	w.commit()
	stored := w.records[Key(testName)]
	_, stored.Body = RestoredValue(byte(stored.Kind), stored.Body, 1000, 1)
	w.records[Key(testName)] = stored
	w.settle()
	w.expectCompacted(1000)
	w.putTimes(20, 1)
	w.settle()
	if w.expectCompacted(1015); w.info().Settings != want {
		t.Errorf("got %+v, want %+v", w.info().Settings, want)
	}
}

func TestAnEtcdThatStaysShortOfSpaceBecomesIdle(t *testing.T) {
	w := newWorld(t, Settings{MaxBytes: 100_000, KeepRevisions: 1})
	w.putTimes(8, 1)
	w.put("large", make([]byte, 90_000))
	w.settle()
	w.expectCompacted(9)
}

// TestAnEtcdWithRoomLeftKeepsItsDelays fills most of an etcd with keys that no compaction can free.
func TestAnEtcdWithRoomLeftKeepsItsDelays(t *testing.T) {
	for _, keep := range []int64{0, 1} {
		w := newWorld(t, Settings{MaxBytes: 1 << 20, MaxRequestBytes: 20_000, KeepRevisions: keep})
		for i := range 85 {
			w.put(fmt.Sprint(i), make([]byte, 10_000))
		}
		w.settle()
		readRevision := w.info().Revision
		w.putTimes(5, 1)
		if _, err := do(w, Range, &pb.RangeRequest{Key: []byte("0"), Revision: readRevision}); err != nil {
			t.Errorf("keeping %d: the next page of a read fails: %v", keep, err)
		}
		must(w, Compact, &pb.CompactionRequest{Revision: readRevision + 5})
		a := must(w, ReadEvents, &EventsQuery{End: everything, From: readRevision + 1, Through: readRevision + 5, Live: true})
		if len(a.List) != 5 {
			t.Errorf("keeping %d: a watcher that was up to date just now gets %+v, want 5 events", keep, a)
		}
	}
}

// TestOverlappingReadsDoNotStopCompactions lets a read begin every 10 seconds and last a minute.
func TestOverlappingReadsDoNotStopCompactions(t *testing.T) {
	w := newWorld(t, Settings{KeepRevisions: 1})
	var readRevisions []int64
	for range 30 {
		readRevisions = append(readRevisions[max(0, len(readRevisions)-5):], w.info().Revision)
		for _, revision := range readRevisions {
			must(w, Range, &pb.RangeRequest{Key: []byte("k"), Revision: revision})
			must(w, Hold, &HeldRevision{Revision: revision})
		}
		for range 10 {
			w.put("k", nil)
			w.advance(1000)
		}
	}
	if info := w.info(); info.Revision-info.Compacted > 120 {
		t.Errorf("the etcd is compacted up to %d of %d, want at most two minutes of history", info.Compacted, info.Revision)
	}
}

func TestAPendingSweepDoesNotLetAWriterFillAnEtcd(t *testing.T) {
	w := newWorld(t, Settings{MaxBytes: 1 << 20, KeepRevisions: 1})
	w.putTimes(5, 1)
	w.advance(compactAfterMs)
	w.putTimes(10, 240_000)
}

// TestAHurriedSweepLeavesNoDeletionsBehind extends a sweep that has stopped in the middle of its last revision.
func TestAHurriedSweepLeavesNoDeletionsBehind(t *testing.T) {
	setForTest(t, &sweepRoundsMax, 1)
	w := newWorld(t, Settings{MaxTxnOps: 1000})
	must(w, Txn, txnOfSize(3*sweptChangesMax))
	revision := must(w, Delete, &pb.DeleteRangeRequest{Key: everything, RangeEnd: everything}).Header.Revision
	must(w, Compact, &pb.CompactionRequest{Revision: revision})
	w.advance(sweepAfterMs)
	w.advance(1)
	w.put("k", nil)
	must(w, Compact, &pb.CompactionRequest{Revision: revision + 1})
	must(w, Configure, &Settings{MaxBytes: 100})
	w.settle()
	if bytes := w.info().Bytes; bytes > 50 {
		t.Errorf("one empty key takes %d bytes", bytes)
	}
}
