package shardkv

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// numbered is a request with a new number in a shard's session.
func (w *pair) numbered(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	q := step(w.number(shard), nil)
	q.Ops, q.Group = ops, uint64(w.of(shard).id)
	return q
}

func (w *pair) spread(lead shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	q := w.numbered(lead, ops...)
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

// lock has a transaction lock the key of shard 0 for good.
func (w *pair) lock() {
	w.Helper()
	w.cut.Store(true)
	prepare, _ := w.steps(partOf(0, wirePut(keyIn(0), "locked")), partOf(2, wirePut(keyIn(2), "v")))
	w.want(w.do(prepare), flotillav1.Code_OK)
}

func numbersOf(r *flotillav1.Response) (numbers []int64) {
	for _, result := range r.Results {
		numbers = append(numbers, result.Number)
	}
	return numbers
}

// TestASpreadRequestIsOneCommand: with one read index or one log entry, and results in the order of the request.
func TestASpreadRequestIsOneCommand(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		host := w.participant.host
		entries := host.committed()
		q := w.spread(1, wireIncr(keyIn(1)), wireIncr(keyIn(0)), wireIncr(keyIn(1)), wireIncr(keyIn(1)), wireIncr(keyIn(0)))
		for _, again := range []bool{false, true} {
			r := w.want(w.do(q), flotillav1.Code_OK)
			if got := numbersOf(r); !slices.Equal(got, []int64{1, 1, 2, 3, 2}) || r.Replayed != again {
				t.Errorf("the results are %v, replayed: %t", got, r.Replayed)
			}
		}
		if n := host.committed() - entries; n != 2 {
			t.Errorf("two requests took %d entries", n)
		}
		asked := len(host.asked)
		r := w.want(w.do(w.spread(1, wireGet(keyIn(1)), wireGet(keyIn(0)))), flotillav1.Code_OK)
		if got := fmt.Sprintf("%s %s", r.Results[0].Value, r.Results[1].Value); got != "3 2" || len(host.asked) != asked+1 {
			t.Errorf("read %s with %d read indexes", got, len(host.asked)-asked)
		}
	})
}

// TestASpreadRequestWaitsForNoLock: it is refused at once and for good, so that its other keys need not wait.
func TestASpreadRequestWaitsForNoLock(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		before := w.spread(1, wireIncr(keyIn(1)), wireIncr(keyIn(0)))
		w.want(w.do(before), flotillav1.Code_OK)
		w.lock()
		for _, ops := range [][]*flotillav1.Op{
			{wireIncr(keyIn(0)), wireIncr(keyIn(1))},
			{wireRun("incr", keyIn(0)), wireRun("incr", keyIn(1))},
		} {
			q := w.spread(1, ops...)
			if r := w.want(w.do(q), flotillav1.Code_INVALID); !r.Replayed {
				t.Error("the refusal is not recorded")
			}
			q.Spread, q.Ops = false, ops[1:] // stands for a late attempt that finds no lock
			w.want(w.do(q), flotillav1.Code_INVALID)
		}
		w.want(w.do(w.spread(1, wireGet(keyIn(0)), wireGet(keyIn(1)))), flotillav1.Code_INVALID)
		w.want(w.do(w.spread(1, wireRun("get", keyIn(0)), wireRun("get", keyIn(1)))), flotillav1.Code_INVALID)
		if r := w.want(w.do(before), flotillav1.Code_OK); !r.Replayed || !slices.Equal(numbersOf(r), []int64{1, 1}) {
			t.Errorf("a request that had taken effect before the lock is answered %v", r)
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
		w.want(w.do(w.spread(0, wirePut(keyIn(0), "v"), wirePut(keyIn(1), "v"))), flotillav1.Code_INVALID) // not the highest shard
		w.want(w.do(w.spread(1, wireScan(), wireGet(keyIn(1)))), flotillav1.Code_INVALID)
		if got := w.value(0) + w.value(1) + w.value(2); got != "" {
			t.Errorf("the keys have %q", got)
		}
	})
}

// TestASpreadRequestWithAShardThatDoesNotArrive: the answer must not say that the request's own shard is elsewhere.
func TestASpreadRequestWithAShardThatDoesNotArrive(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		w.spoils(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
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

// together sends requests in one message, and returns the replies that arrive without a wait.
func (w *pair) together(requests ...*flotillav1.Request) map[uint64]int64 {
	answers := make(chan *flotillav1.Response, len(requests))
	for i, q := range requests {
		q.Id = uint64(i)
	}
	w.participant.server.Submit(w.Context(), requests, func(r *flotillav1.Response) { answers <- r })
	synctest.Wait()
	replies := make(map[uint64]int64)
	for len(answers) > 0 {
		r := w.want(<-answers, flotillav1.Code_OK)
		got, _ := reply.Decode(r.Results[0].Value)
		replies[r.Id] = got.N
	}
	return replies
}

// TestCommandsOfAMessageShareABatch: also on different keys, unless they may take long.
func TestCommandsOfAMessageShareABatch(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		host := w.participant.host
		entries := host.committed()
		var requests []*flotillav1.Request
		for i := range 20 {
			requests = append(requests, w.numbered(1, wireRun("rpush", fmt.Sprintf("{%s}%d", keyIn(1), i%10), "x")))
		}
		for id, length := range w.together(requests...) {
			if length != 1+int64(id)/10 {
				t.Errorf("request %d has found %d elements", id, length-1)
			}
		}
		if n := host.committed() - entries; n != 1 {
			t.Errorf("%d entries for 20 quick commands", n)
		}
		w.together(w.numbered(0, wireRun("rpush", keyIn(0), "x")), w.numbered(1, wireRun("lrem", keyIn(1), "0", "x")))
		if n := host.committed() - entries; n != 3 {
			t.Errorf("%d entries for a quick command and a slow one", n-1)
		}
	})
}

// TestALockDelaysNoOtherKeyOfASharedBatch: other clients must not fail because a transaction is stuck.
func TestALockDelaysNoOtherKeyOfASharedBatch(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		w.lock()
		replies := w.together(w.numbered(0, wireRun("incr", keyIn(0))), w.numbered(1, wireRun("incr", keyIn(1))))
		if len(replies) != 1 || replies[1] != 1 {
			t.Errorf("the replies are %v, want only that on the free key", replies)
		}
	})
}
