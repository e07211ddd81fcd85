package shardkv

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/watches"
)

// lockForLong prepares a transaction with an operation in shard 0, which locks its key. It also cuts the
// group off from the one that decides the transaction, so the lock stays until the test resolves it.
func (w *txnGroups) lockForLong(op *flotillav1.Op) (resolve func(flotillav1.Txn_Verdict)) {
	w.partitioned.Store(true)
	prepare, _ := w.txnRequests(txnPart(0, op), txnPart(3, wireGet(keyIn(3))))
	w.wantCode(w.do(prepare), flotillav1.Code_OK)
	return func(v flotillav1.Txn_Verdict) { w.wantCode(w.do(w.resolveRequest(prepare, v)), flotillav1.Code_OK) }
}

func TestAWatchWaitsOnlyForEarlierWritesOfItsKeys(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		resolve := w.lockForLong(wirePut(keyIn(0), "a"))
		resolveRead := w.lockForLong(wireGet(neighbourKey()))
		readKeyWatch, namesWatch := watchRequest(flotillav1.WatchFrom_NOW, 0, 0), watchRequest(flotillav1.WatchFrom_NOW, 0, 0)
		readKeyWatch.Key = []byte(neighbourKey())
		namesWatch.Names = true
		for _, q := range []*flotillav1.WatchRequest{readKeyWatch, namesWatch, watchRequest(flotillav1.WatchFrom_AFTER, 0 /* version */, 0), watchRequest(flotillav1.WatchFrom_NOW, 0, 1)} {
			s := w.participant.watch(q)
			s.expect(fmt.Sprint(q.Shards[0].Shard, " BEGIN @0"))
			s.stop()
		}
		resolveRead(flotillav1.Txn_ABORTED)

		nowWatch, stateWatch := w.participant.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)), w.participant.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0))
		defer nowWatch.stop()
		defer stateWatch.stop()
		nowWatch.expect("nothing")
		stateWatch.expect("nothing")
		w.lockForLong(wirePut(neighbourKey(), "later"))
		resolve(flotillav1.Txn_COMPARED)
		nowWatch.expect("0 BEGIN @1")
		stateWatch.expect("0 BEGIN @1", "0 STATE_END @1 PUT "+keyIn(0)+"=a@1")
	})
}

func TestAWatchBeginsSoonAfterAnAbort(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		const lockTime = 20 * time.Millisecond
		resolve := w.lockForLong(wirePut(keyIn(0), "a"))
		s := w.participant.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		defer s.stop()
		time.Sleep(lockTime)
		resolve(flotillav1.Txn_ABORTED)
		abortedAt := time.Now()
		s.expect("0 BEGIN @0")
		if elapsed := time.Since(abortedAt); elapsed > lockTime {
			t.Errorf("the watch began %v after the abort, want at most %v", elapsed, lockTime)
		}
	})
}

func TestAWatchLagsWhileATransactionIsInDoubt(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		s := w.participant.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		defer s.stop()
		s.expect("0 BEGIN @0")
		lagAfter := func(messages int) (lag time.Duration) {
			for range messages {
				lag = time.Duration((<-s.responses).LagMs) * time.Millisecond
			}
			return lag
		}
		resolve := w.lockForLong(wirePut(keyIn(0), "a"))
		if lag := lagAfter(5); lag < 4*watchHeartbeatInterval {
			t.Errorf("the lag is %v while the key is locked, want at least four heartbeat intervals", lag)
		}
		resolve(flotillav1.Txn_ABORTED)
		if lag := lagAfter(2); lag != 0 {
			t.Errorf("the lag is %v after the abort, want 0", lag)
		}
	})
}

// TestAWatchSaysWhereACommitEnds checks that Unfinished is set in all messages of a commit but the last. That last
// message must be sent even if it has no watched key, and even if the next commit is already waiting.
func TestAWatchSaysWhereACommitEnds(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		q := watchRequest(flotillav1.WatchFrom_NOW, 0, 0)
		q.Prefix = []byte("x")
		s := b.watch(q)
		defer s.stop()
		s.expect("0 BEGIN @0")
		expect := func(wantParts int, wantUnfinished bool) {
			t.Helper()
			if p := <-s.responses; len(p.Parts) != wantParts || p.Unfinished != wantUnfinished {
				t.Fatalf("got %q and unfinished = %v, want %d parts and %v", s.format(p), p.Unfinished, wantParts, wantUnfinished)
			}
		}
		piece := strings.Repeat("v", watches.PieceBytes)
		b.commit(plainWrite(0, putOp("x1", piece), putOp("x2", piece), putOp("y", piece)))
		expect(1 /* wantParts */, true /* wantUnfinished */) // x1
		b.commit(plainWrite(0, putOp("x3", "a")))
		expect(1, true)  // x2
		expect(0, false) // The first commit ends with y, which is not watched.
		expect(1, false) // x3
	})
}
