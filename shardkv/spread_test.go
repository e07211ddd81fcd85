package shardkv

import (
	"fmt"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// numbered returns a request with the next sequence number of the shard's session.
func (w *pair) numbered(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	q := step(w.number(shard), nil)
	q.Ops = ops
	q.Group = uint64(w.ownerOf(shard).id)
	return q
}

// spread returns a spread request, whose operations may use any shards of one group. The given shard must
// be the highest of them.
func (w *pair) spread(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	q := w.numbered(shard, ops...)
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

// lock locks the key of shard 0 with a transaction that is never resolved.
func (w *pair) lock() {
	w.Helper()
	w.partitioned.Store(true)
	prepare, _ := w.steps(partOf(0, wirePut(keyIn(0), "locked")), partOf(2, wirePut(keyIn(2), "v")))
	w.want(w.do(prepare), flotillav1.Code_OK)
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
	inPair(t, func(t *testing.T, w *pair) {
		host := w.participant.host
		entries := host.committed()
		q := w.spread(1, wireIncr(keyIn(1)), wireIncr(keyIn(0)), wireIncr(keyIn(1)), wireIncr(keyIn(1)), wireIncr(keyIn(0)))
		for _, isRetry := range []bool{false, true} {
			r := w.want(w.do(q), flotillav1.Code_OK)
			if got := numbersOf(r); !slices.Equal(got, []int64{1, 1, 2, 3, 2}) || r.Replayed != isRetry {
				t.Errorf("the results are %v, replayed: %t", got, r.Replayed)
			}
		}
		if n := host.committed() - entries; n != 2 {
			t.Errorf("two requests took %d entries", n)
		}
		indexesBefore := len(host.readIndexCalls)
		r := w.want(w.do(w.spread(1, wireGet(keyIn(1)), wireGet(keyIn(0)))), flotillav1.Code_OK)
		if got := fmt.Sprintf("%s %s", r.Results[0].Value, r.Results[1].Value); got != "3 2" || len(host.readIndexCalls) != indexesBefore+1 {
			t.Errorf("read %s with %d read indexes", got, len(host.readIndexCalls)-indexesBefore)
		}
	})
}

// TestASpreadRequestWaitsForNoLock checks that a spread request with a locked key is refused at once and permanently,
// so that its other keys need not wait.
func TestASpreadRequestWaitsForNoLock(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		earlier := w.spread(1, wireIncr(keyIn(1)), wireIncr(keyIn(0)))
		w.want(w.do(earlier), flotillav1.Code_OK)
		w.lock()
		for _, ops := range [][]*flotillav1.Op{
			{wireIncr(keyIn(0)), wireIncr(keyIn(1))},
			{wireRun("incr", keyIn(0)), wireRun("incr", keyIn(1))},
		} {
			q := w.spread(1, ops...)
			if r := w.want(w.do(q), flotillav1.Code_INVALID); !r.Replayed {
				t.Error("the refusal is not recorded")
			}
			// Simulate a delayed attempt with the same number that finds no lock.
			q.Spread = false
			q.Ops = ops[1:]
			w.want(w.do(q), flotillav1.Code_INVALID)
		}
		w.want(w.do(w.spread(1, wireGet(keyIn(0)), wireGet(keyIn(1)))), flotillav1.Code_INVALID)
		w.want(w.do(w.spread(1, wireRun("get", keyIn(0)), wireRun("get", keyIn(1)))), flotillav1.Code_INVALID)
		if r := w.want(w.do(earlier), flotillav1.Code_OK); !r.Replayed || !slices.Equal(numbersOf(r), []int64{1, 1}) {
			t.Errorf("a request that had taken effect before the lock got %v", r)
		}
		if got := w.value(1); got != "1" {
			t.Errorf("the other key has %q", got)
		}
	})
}

func TestASpreadRequestWithAShardOfAnotherGroup(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		if r := w.want(w.do(w.spread(2, wirePut(keyIn(1), "v"), wirePut(keyIn(2), "v"))), flotillav1.Code_INVALID); !r.Replayed {
			t.Error("the refusal is not recorded")
		}
		w.want(w.do(w.spread(2, wireGet(keyIn(1)), wireGet(keyIn(2)))), flotillav1.Code_INVALID)
		// This request is invalid because it does not name its highest shard.
		w.want(w.do(w.spread(0, wirePut(keyIn(0), "v"), wirePut(keyIn(1), "v"))), flotillav1.Code_INVALID)
		w.want(w.do(w.spread(1, wireScan(), wireGet(keyIn(1)))), flotillav1.Code_INVALID)
		if got := w.value(0) + w.value(1) + w.value(2); got != "" {
			t.Errorf("the keys have %q", got)
		}
	})
}

// TestASpreadRequestWithAShardThatDoesNotArrive checks that the response does not claim that the request's own shard
// has moved, if another of its shards is still being imported.
func TestASpreadRequestWithAShardThatDoesNotArrive(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.begin(w.home, rigGroup, 0, 1, 1)
		w.want(w.do(w.spread(3, wirePut(keyIn(0), "v"), wirePut(keyIn(3), "v"))), flotillav1.Code_INVALID)
		if got := w.value(0) + w.value(3); got != "" {
			t.Errorf("the keys have %q", got)
		}
		if r := w.do(w.spread(3, wireRun("rpush", string(keyIn(0)), "x"), wireRun("rpush", string(keyIn(3)), "x"))); r.Code == flotillav1.Code_MOVED {
			t.Errorf("commands get %v", r)
		}
	})
}
