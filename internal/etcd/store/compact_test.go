package store

import (
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// A deletion of a range goes by the order of the keys. With scattered names, each of its changes therefore supersedes
// one on another page of the history.
func orderedName(i int) []byte   { return fmt.Appendf(nil, "%08d", i) }
func scatteredName(i int) []byte { return fmt.Appendf(nil, "%08x", uint32(i)*2654435761) }

// fillDeleteAndCompact fills the etcd with small keys, and then follows the manual's remedy.
func (w *world) fillDeleteAndCompact(name func(int) []byte) (keyCount int) {
	const keysPerTxn = 100
	for ; ; keyCount += keysPerTxn {
		q := txnOf()
		for i := range keysPerTxn {
			q.Success = append(q.Success, putOp(&pb.PutRequest{Key: name(keyCount + i), Value: []byte("v")}))
		}
		// Only the last transaction must encode its changes, which would take most of the time.
		if _, err := attemptOp(w, Txn, q); errors.Is(err, rpctypes.ErrGRPCNoSpace) {
			break
		} else if err != nil {
			w.t.Fatal(err)
		}
	}
	w.keep()
	revision := must(w, Delete, &pb.DeleteRangeRequest{Key: everything, RangeEnd: everything}).Header.Revision
	must(w, Compact, &pb.CompactionRequest{Revision: revision})
	w.commit()
	return keyCount
}

// sweepOnce runs the next sweep at its time, and returns how many records it has read and changed.
func (w *world) sweepOnce() (recordCount int) {
	w.now = max(w.now, w.nextSweepAt())
	w.attempt(func(env *commands.Env) { Sweep(env, []byte(Key(testName))) })
	recordCount = len(w.batch.Space.Reads()) + len(w.batch.Space.Changes())
	w.keep()
	w.commit()
	return recordCount
}

func TestNeighbouringChangesTakeFewSweeps(t *testing.T) {
	w := newWorld(t, Settings{MaxBytes: 3 << 20})
	keyCount, sweepCount := w.fillDeleteAndCompact(orderedName), 0
	for ; w.nextSweepAt() != 0; sweepCount++ {
		w.sweepOnce()
	}
	if changesPerSweep := 2 * keyCount / sweepCount; changesPerSweep < 4000 || changesPerSweep > sweepRoundsMax*sweptChangesMax {
		t.Errorf("%d keys took %d sweeps", keyCount, sweepCount)
	}
	w.put("k", nil)
	must(w, Compact, &pb.CompactionRequest{Revision: w.info().Revision})
	w.settle()
	if bytes, lost := w.info().Bytes, w.lostPages(); bytes > 50 || lost != 0 {
		t.Errorf("one empty key takes %d bytes, and %d pages are lost", bytes, lost)
	}
}

func TestASweepOfScatteredChangesUsesFewPages(t *testing.T) {
	w := newWorld(t, Settings{MaxBytes: 8 << 20})
	w.fillDeleteAndCompact(scatteredName)
	for range 40 {
		// The last round can begin just below the limit, and read and change a page for each of its changes.
		if n := w.sweepOnce(); n > sweptPagesMax+2*sweptChangesMax {
			t.Fatalf("a sweep has read or changed %d records", n)
		}
	}
}

func TestSweepsPauseUnlessTheEtcdIsShortOfSpace(t *testing.T) {
	w := newWorld(t, Settings{MaxBytes: 1 << 20})
	w.fillDeleteAndCompact(scatteredName)
	seen := make(map[bool]bool)
	for w.sweepOnce(); w.nextSweepAt() != 0; w.sweepOnce() {
		isShort := w.info().Bytes > 1<<20*tightPercent/100
		seen[isShort] = true
		if dueInMs := w.nextSweepAt() - w.now; (dueInMs <= -backdateMs) != isShort {
			t.Fatalf("with %d bytes, the next sweep is due in %d ms", w.info().Bytes, dueInMs)
		}
	}
	if !seen[true] {
		t.Error("the first sweep has made room, so the test needs more keys")
	}
}
