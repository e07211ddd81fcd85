package shardkv

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// move starts to move a shard to a group. The returned function reports whether that group serves the shard, and if so
// records it as the owner.
func (w *txnGroups) move(shard shardmap.ShardID, target *testServer) (hasMoved func() bool) {
	source := w.ownerOf(shard)
	w.beginMove(target, source.id, shard, 1 /* id */, 1 /* generation */)
	return func() bool {
		if target.shard(shard).State != machine.ShardOwned {
			return false
		}
		w.owners[shard].Store(target)
		return true
	}
}

// TestAHandOffWaitsForLocks moves a shard while successive transactions lock one of its keys.
func TestAHandOffWaitsForLocks(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, _ := w.txnRequests(txnPart(0, wirePut(keyIn(0), "a")), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		hasMoved := w.move(0, w.home)
		time.Sleep(200 * time.Millisecond) // Let the hand-off enter the wait queue.
		nextPrepare, _ := w.txnRequests(txnPart(0, wirePut(keyIn(0), "b")), txnPart(3, wireGet(keyIn(3))))
		nextPrepare.Txn.Wait = true
		queuedPrepare := w.doAsync(nextPrepare)
		neighbourResponse := w.doAsync(shardRequest(0, wirePut(keyIn(0)+"x", "")))
		w.wantCode(w.do(w.resolveRequest(prepare, flotillav1.Txn_COMPARED)), flotillav1.Code_OK)
		if r := w.wantCode(<-queuedPrepare, flotillav1.Code_MOVED); r.Group != uint64(otherGroup) {
			t.Errorf("a transaction queued after the hand-off got %v, want a redirect to the target", r)
		}
		<-neighbourResponse
		w.waitUntil("the shard has moved", hasMoved)
		if got := w.readValue(0); got != "a" {
			t.Errorf("the key's value is %q, want a", got)
		}
		w.wantIdle()
	})
}

// TestAMoveSaysWhatItWaitsFor holds a lock for a long time, and checks that the move reports it. Other transactions on
// the shard must continue.
func TestAMoveSaysWhatItWaitsFor(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		otherKey := keyIn(0) + "x"
		for shardmap.Shard([]byte(otherKey), 4) != 0 {
			otherKey += "x"
		}
		prepare, _ := w.txnRequests(txnPart(0, wirePut(keyIn(0), "a")), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.partitioned.Store(true)
		hasMoved := w.move(0, w.home)
		time.Sleep(5 * time.Second)
		reports := w.home.server.MoveReports(otherGroup)
		if len(reports) != 1 || !strings.Contains(reports[0].WaitingFor, "a transaction on several shards has locked a key, and waits for group 8, for ") {
			t.Errorf("the move is reported as %v, want one report that names the lock", reports)
		}
		waits := w.participant.server.TxnWaits(testGroup)
		if len(waits) != 1 || waits[0].ForGroup != uint64(otherGroup) || waits[0].Decided || waits[0].Count != 1 || waits[0].Keys != 1 || waits[0].LongestMs < 4000 {
			t.Errorf("TxnWaits returned %v, want one undecided transaction that has waited at least 4 s for the other group", waits)
		}
		if longest := w.participant.server.LongestTxnWaits(); len(longest) != 1 || longest[otherGroup] < 4*time.Second {
			t.Errorf("LongestTxnWaits returned %v, want at least 4 s for the other group", longest)
		}
		nextPrepare, _ := w.txnRequests(txnPart(0, wirePut(otherKey, "b")), txnPart(3, wireGet(keyIn(3))))
		if r := w.wantCode(w.do(nextPrepare), flotillav1.Code_OK); r.Verdict != flotillav1.Txn_COMPARED {
			t.Errorf("another transaction got %v, want it to be prepared", r)
		}
		w.partitioned.Store(false)
		w.waitUntil("the shard has moved", hasMoved)
		w.wantIdle()
	})
}

// TestADecisionMovesWithItsShard moves the shard that stores a transaction's decision (its home) before the
// participant has confirmed the decision.
func TestADecisionMovesWithItsShard(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "a")), txnPart(3, wirePut(keyIn(3), "b")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.partitioned.Store(true)
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		time.Sleep(2 * time.Second)
		if waits := w.home.server.TxnWaits(otherGroup); len(waits) != 1 || waits[0].ForGroup != uint64(testGroup) || !waits[0].Decided || waits[0].Count != 1 {
			t.Errorf("TxnWaits returned %v, want one decided transaction that waits for the participant", waits)
		}
		write, n := shardRequest(3, wirePut(keyIn(3), "c")), w.nextTxnNumber(3)
		write.Session = &flotillav1.Session{ClientId: n.ClientId, BirthMs: n.BirthMs, Seq: n.Seq, Lowest: n.Seq}
		// This write acknowledges the response to Decide, so the verdict survives only in the stored decision.
		w.wantCode(w.do(write), flotillav1.Code_OK)
		w.waitUntil("the home has moved", w.move(3, w.participant))
		if n := w.home.server.Stats().TxnsOpen; n != 0 {
			t.Errorf("the old home still has %d decisions, want 0", n)
		}
		w.partitioned.Store(false)
		time.Sleep(5 * time.Second)
		if a, b := w.readValue(0), w.readValue(3); a != "a" || b != "c" {
			t.Errorf("the values are %q and %q, want a and c", a, b)
		}
		w.wantIdle()
	})
}
