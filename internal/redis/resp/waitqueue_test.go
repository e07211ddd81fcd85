package resp

import (
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// partlyDownCluster is a cluster in which a group is down until the time in the field end. Until then commands with two
// keys fail, and afterwards they return "x". Commands with one key find nothing.
type partlyDownCluster struct {
	Backend
	end time.Time
}

func (h *partlyDownCluster) Map() *shardmap.Map {
	return &shardmap.Map{Shards: make([]shardmap.Assignment, 1)}
}
func (h *partlyDownCluster) NewLane() Lane { return opsLane(h.Submit) }

func (h *partlyDownCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	resp := new(flotillav1.Response)
	for _, op := range q.Ops {
		result := reply.Status("none")
		if len(op.GetRun().Keys) > 1 {
			result = reply.Text("x")
			if time.Now().Before(h.end) {
				time.AfterFunc(time.Duration(q.TimeoutMs)*time.Millisecond, func() { done(&flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil) })
				return
			}
		}
		resp.Results = append(resp.Results, &flotillav1.Result{Value: result.Append(nil)})
	}
	go done(resp, nil)
}

// enqueue queues a client whose blocking command could not run because a group was down.
func (h *partlyDownCluster) enqueue(queues *waitQueues, id uint64, line string) *waiter {
	args := argsOf(line)
	cmd := catalog.FindAtLeader(args)
	keys, _ := cmd.Wait(args)
	w := newWaiter(&conn{id: id, mailbox: &mailbox{login: new(login)}, gone: make(chan struct{})}, cmd, args, keys, argsAt(args, keys))
	queues.enter(w)
	w.isNewcomer = true
	queues.join(w)
	return w
}

func argsOf(line string) (args [][]byte) {
	for _, arg := range scriptLine(line) {
		args = append(args, []byte(arg))
	}
	return args
}

// TestAClientIsServedAfterAnOutage checks that a client whose command has failed gets another turn after a pause, even
// if its first key never changes.
func TestAClientIsServedAfterAnOutage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := &partlyDownCluster{end: time.Now().Add(5 * time.Second)}
		queues := newWaitQueues(&cluster{backend: h}, &Options{RequestTimeout: 3 * time.Second})
		defer queues.stop()
		w := h.enqueue(queues, 1, "brpop a b 0")
		select {
		case r := <-w.answer:
			if r.Text != "x" {
				t.Errorf("the reply is %v, want the element x", r)
			}
		case <-time.After(time.Minute):
			t.Error("the client waits for ever")
		}
	})
}

// TestTimeoutsDuringAnOutage checks that a client waits for at most one request after its timeout, regardless of the
// number of other blocked clients.
func TestTimeoutsDuringAnOutage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const limit = 3 * time.Second
		h := &partlyDownCluster{end: time.Now().Add(time.Hour)}
		queues := newWaitQueues(&cluster{backend: h}, &Options{RequestTimeout: limit})
		defer queues.stop()
		var waiters []*waiter
		for id := range uint64(20) {
			waiters = append(waiters, h.enqueue(queues, id, "brpop a b 1"))
		}
		var leavers sync.WaitGroup
		for i, w := range waiters {
			time.Sleep(500 * time.Millisecond)
			leavers.Go(func() {
				timedOutAt := time.Now()
				if r := queues.leave(w); !r.IsNull() || time.Since(timedOutAt) > limit {
					t.Errorf("client %d got %v, %v after its timeout; want null within one request timeout", i, r, time.Since(timedOutAt))
				}
			})
		}
		leavers.Wait()
	})
}
