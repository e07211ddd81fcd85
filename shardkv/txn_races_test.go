package shardkv

import (
	"context"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// TestACommittedTransactionIsNeverRefused removes the home's replica while the client waits for the
// participant's results.
func TestACommittedTransactionIsNeverRefused(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		prepare, decide := w.steps(partOf(0, wirePut(keyIn(0), "a")), partOf(3, wirePut(keyIn(3), "b")))
		w.want(w.do(prepare), flotillav1.Code_OK)
		w.partitioned.Store(true)
		decide.Txn.Results = true
		answer := w.doAsync(decide)
		w.wantPending(answer)
		w.home.server.forget(w.home.server.group(otherGroup)) // RemoveGroup does the same.
		w.want(<-answer, flotillav1.Code_UNKNOWN)
	})
}

// TestACheckLooksAtAllLocks locks one key before a read begins, and another key afterwards. The read is the
// second pass of a multi-group read, which checks whether its keys have changed. It must report a possible
// change, whichever key comes first.
func TestACheckLooksAtAllLocks(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		keys := []string{neighbour(), keyIn(0)}
		for _, laterKey := range keys {
			earlierKey := keys[0]
			if laterKey == earlierKey {
				earlierKey = keys[1]
			}
			first, _ := w.steps(partOf(0, wireGet(earlierKey)), partOf(3, wireGet(keyIn(3))))
			w.want(w.do(first), flotillav1.Code_OK)
			readIndex := w.participant.host.replica.index
			second, _ := w.steps(partOf(0, wireGet(laterKey)), partOf(3, wireGet(keyIn(3))))
			w.want(w.do(second), flotillav1.Code_OK)
			answer := make(chan *flotillav1.Response, 1)
			s := w.participant.server
			(&read{call: &call{server: s, group: s.group(rigGroup), done: func(r *flotillav1.Response) { answer <- r }},
				group: s.group(rigGroup), index: readIndex,
				parts: []requests.PartRead{{Query: machine.Query{Ops: []machine.Op{get(keys[0]), get(keys[1])}},
					Check: true}}}).queue()
			if r := w.want(<-answer, flotillav1.Code_OK); !r.Parts[0].Changed {
				t.Errorf("%s was locked before the read began, but the check reports no change", earlierKey)
			}
			for _, q := range []*flotillav1.Request{first, second} {
				w.want(w.do(w.resolve(q, flotillav1.Txn_ABORTED)), flotillav1.Code_OK)
			}
		}
	})
}

// TestATargetThatGoesAwayLeavesNoBarrier cancels the target's request while the hand-off waits for a lock. Later
// transactions must not be blocked.
func TestATargetThatGoesAwayLeavesNoBarrier(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		prepare, _ := w.steps(partOf(0, wireGet(keyIn(0))), partOf(3, wireGet(keyIn(3))))
		w.want(w.do(prepare), flotillav1.Code_OK)
		s := w.participant.server
		ctx, cancel := context.WithCancel(t.Context())
		next := make(chan func(), 1)
		p := &pullRequest{PullRequest: &flotillav1.PullRequest{Group: uint64(rigGroup)}, server: s, host: w.participant.host, group: s.group(rigGroup),
			runSlow: func(f func()) { next <- f }, done: func(*flotillav1.PullResponse) { cancel() }}
		p.whenUnlocked(func(bool, func()) { t.Error("the shard is handed off") })
		cancel() // From here on, nothing runs the functions in the channel.
		<-ctx.Done()
		w.want(w.do(w.resolve(prepare, flotillav1.Txn_ABORTED)), flotillav1.Code_OK)
		time.Sleep(2 * drainTimeout)
		nextPrepare, _ := w.steps(partOf(0, wireGet(keyIn(0))), partOf(3, wireGet(keyIn(3))))
		w.want(w.do(nextPrepare), flotillav1.Code_OK)
	})
}
