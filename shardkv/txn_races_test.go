package shardkv

import (
	"context"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestACheckLooksAtAllLocks locks one key before a read begins, and another key afterwards. The read is the
// second pass of a multi-group read, which checks whether its keys have changed. It must report a possible
// change, whichever key comes first.
func TestACheckLooksAtAllLocks(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		keys := []string{neighbourKey(), keyIn(0)}
		for _, laterKey := range keys {
			earlierKey := keys[0]
			if laterKey == earlierKey {
				earlierKey = keys[1]
			}
			firstPrepare, _ := w.txnRequests(txnPart(0, wireGet(earlierKey)), txnPart(3, wireGet(keyIn(3))))
			w.wantCode(w.do(firstPrepare), flotillav1.Code_OK)
			readIndex := w.participant.host.replica.index
			secondPrepare, _ := w.txnRequests(txnPart(0, wireGet(laterKey)), txnPart(3, wireGet(keyIn(3))))
			w.wantCode(w.do(secondPrepare), flotillav1.Code_OK)
			part := txnPart(0, wireGet(keys[0]), wireGet(keys[1]))
			part.Check = true
			check := shardRequest(0)
			check.Txn = &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{part}}
			answer := w.participant.readFrom(readIndex, check)
			if r := w.wantCode(<-answer, flotillav1.Code_OK); !r.Parts[0].Changed {
				t.Errorf("%s was locked before the read began, but the check reports no change", earlierKey)
			}
			for _, q := range []*flotillav1.Request{firstPrepare, secondPrepare} {
				w.wantCode(w.do(w.resolveRequest(q, flotillav1.Txn_ABORTED)), flotillav1.Code_OK)
			}
		}
	})
}

// TestATargetThatGoesAwayLeavesNoBarrier cancels the target's request while the hand-off waits for a lock. Later
// transactions must not be blocked.
func TestATargetThatGoesAwayLeavesNoBarrier(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, _ := w.txnRequests(txnPart(0, wireGet(keyIn(0))), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		s := w.participant.server
		ctx, cancel := context.WithCancel(t.Context())
		pendingSteps := make(chan func(), 1)
		p := &pullRequest{PullRequest: &flotillav1.PullRequest{Group: uint64(testGroup)}, server: s, host: w.participant.host, group: s.group(testGroup),
			runSlow: func(f func()) { pendingSteps <- f }, done: func(*flotillav1.PullResponse) { cancel() }}
		p.whenUnlocked(func(bool, func()) { t.Error("the shard is handed off") })
		cancel() // From here on, nothing runs the functions in the channel.
		<-ctx.Done()
		w.wantCode(w.do(w.resolveRequest(prepare, flotillav1.Txn_ABORTED)), flotillav1.Code_OK)
		time.Sleep(2 * drainTimeout)
		nextPrepare, _ := w.txnRequests(txnPart(0, wireGet(keyIn(0))), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(nextPrepare), flotillav1.Code_OK)
	})
}
