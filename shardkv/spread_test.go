package shardkv

import (
	"fmt"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// numberedRequest returns a request with the next sequence number of the shard's session.
func (w *txnGroups) numberedRequest(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	q := txnStepRequest(w.nextTxnNumber(shard), nil)
	q.Ops = ops
	q.Group = uint64(w.ownerOf(shard).id)
	return q
}

// spreadRequest returns a spread request, whose operations may use any shards of one group. The given shard must
// be the highest of them.
func (w *txnGroups) spreadRequest(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	q := w.numberedRequest(shard, ops...)
	q.Spread = true
	return q
}

func wireRun(args ...string) *flotillav1.Op {
	run := &flotillav1.Run{Keys: []uint32{1}, Reads: args[0] == "get"}
	for _, arg := range args {
		run.Args = append(run.Args, []byte(arg))
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}
}

// lockKeyOfShard0 locks the key of shard 0 with a transaction that is never resolved.
func (w *txnGroups) lockKeyOfShard0() {
	w.Helper()
	w.partitioned.Store(true)
	prepare, _ := w.txnRequests(txnPart(0, wirePut(keyIn(0), "locked")), txnPart(2, wirePut(keyIn(2), "v")))
	w.wantCode(w.do(prepare), flotillav1.Code_OK)
}

func numbersOf(r *flotillav1.Response) (numbers []int64) {
	for _, result := range r.Results {
		numbers = append(numbers, result.Number)
	}
	return numbers
}

// TestASpreadRequestIsOneCommand checks that a spread request needs only one read index or one log entry, and returns
// its results in request order.
func TestASpreadRequestIsOneCommand(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		host := w.participant.host
		entriesBefore := host.committedEntries()
		q := w.spreadRequest(1, wireIncr(keyIn(1)), wireIncr(keyIn(0)), wireIncr(keyIn(1)), wireIncr(keyIn(1)), wireIncr(keyIn(0)))
		for _, isRetry := range []bool{false, true} {
			r := w.wantCode(w.do(q), flotillav1.Code_OK)
			if got := numbersOf(r); !slices.Equal(got, []int64{1, 1, 2, 3, 2}) || r.Replayed != isRetry {
				t.Errorf("the results are %v, replayed: %t; want [1 1 2 3 2] and %t", got, r.Replayed, isRetry)
			}
		}
		if n := host.committedEntries() - entriesBefore; n != 2 {
			t.Errorf("two requests took %d entries, want 2", n)
		}
		indexesBefore := len(host.readIndexCalls)
		r := w.wantCode(w.do(w.spreadRequest(1, wireGet(keyIn(1)), wireGet(keyIn(0)))), flotillav1.Code_OK)
		if got := fmt.Sprintf("%s %s", r.Results[0].Value, r.Results[1].Value); got != "3 2" || len(host.readIndexCalls) != indexesBefore+1 {
			t.Errorf("the read returned %q with %d read indexes, want \"3 2\" with 1", got, len(host.readIndexCalls)-indexesBefore)
		}
	})
}

// TestASpreadRequestWaitsForNoLock checks that a spread request with a locked key is refused at once and permanently,
// so that its other keys need not wait.
func TestASpreadRequestWaitsForNoLock(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		earlierRequest := w.spreadRequest(1, wireIncr(keyIn(1)), wireIncr(keyIn(0)))
		w.wantCode(w.do(earlierRequest), flotillav1.Code_OK)
		w.lockKeyOfShard0()
		for _, ops := range [][]*flotillav1.Op{
			{wireIncr(keyIn(0)), wireIncr(keyIn(1))},
			{wireRun("incr", keyIn(0)), wireRun("incr", keyIn(1))},
		} {
			q := w.spreadRequest(1, ops...)
			if r := w.wantCode(w.do(q), flotillav1.Code_INVALID); !r.Replayed {
				t.Error("the refusal is not recorded")
			}
			// Simulate a delayed attempt with the same number that finds no lock.
			q.Spread = false
			q.Ops = ops[1:]
			w.wantCode(w.do(q), flotillav1.Code_INVALID)
		}
		w.wantCode(w.do(w.spreadRequest(1, wireGet(keyIn(0)), wireGet(keyIn(1)))), flotillav1.Code_INVALID)
		w.wantCode(w.do(w.spreadRequest(1, wireRun("get", keyIn(0)), wireRun("get", keyIn(1)))), flotillav1.Code_INVALID)
		if r := w.wantCode(w.do(earlierRequest), flotillav1.Code_OK); !r.Replayed || !slices.Equal(numbersOf(r), []int64{1, 1}) {
			t.Errorf("a request that had taken effect before the lock got %v when it was repeated, want its recorded results", r)
		}
		if got := w.readValue(1); got != "1" {
			t.Errorf("the other key has the value %q, want 1", got)
		}
	})
}

func TestASpreadRequestWithAShardOfAnotherGroup(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		if r := w.wantCode(w.do(w.spreadRequest(2, wirePut(keyIn(1), "v"), wirePut(keyIn(2), "v"))), flotillav1.Code_INVALID); !r.Replayed {
			t.Error("the refusal is not recorded")
		}
		w.wantCode(w.do(w.spreadRequest(2, wireGet(keyIn(1)), wireGet(keyIn(2)))), flotillav1.Code_INVALID)
		// This request is invalid because it does not name its highest shard.
		w.wantCode(w.do(w.spreadRequest(0, wirePut(keyIn(0), "v"), wirePut(keyIn(1), "v"))), flotillav1.Code_INVALID)
		w.wantCode(w.do(w.spreadRequest(1, wireScan(), wireGet(keyIn(1)))), flotillav1.Code_INVALID)
		if got := w.readValue(0) + w.readValue(1) + w.readValue(2); got != "" {
			t.Errorf("the keys have the values %q, want none", got)
		}
	})
}

// TestASpreadRequestWithAShardThatDoesNotArrive sends spread requests while one of their shards is still being
// imported. The response must not be MOVED, which would claim that the shard in Request.shard has moved.
func TestASpreadRequestWithAShardThatDoesNotArrive(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.beginMove(w.home, testGroup, 0, 1, 1)
		w.wantCode(w.do(w.spreadRequest(3, wirePut(keyIn(0), "v"), wirePut(keyIn(3), "v"))), flotillav1.Code_INVALID)
		if got := w.readValue(0) + w.readValue(3); got != "" {
			t.Errorf("the keys have the values %q, want none", got)
		}
		if r := w.do(w.spreadRequest(3, wireRun("rpush", string(keyIn(0)), "x"), wireRun("rpush", string(keyIn(3)), "x"))); r.Code == flotillav1.Code_MOVED {
			t.Errorf("a spread request of Redis commands got %v, want anything but MOVED", r)
		}
	})
}
