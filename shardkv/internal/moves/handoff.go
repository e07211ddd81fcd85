package moves

import (
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// HandOffWait is how long a hand-off waits for the next request to its shard. It is a little longer than a write takes
// on a busy machine.
const HandOffWait = 10 * time.Millisecond

// HandOffs decides when a node's hand-offs are proposed. A hand-off is the entry with which a group stops serving a
// shard.
//
// Each hand-off waits for the next client requests to its shard, and is proposed right behind them. These requests
// still succeed, because they precede it in the log. Their responses can already name the new group, so the clients
// send their next requests there without being refused first.
type HandOffs struct {
	waitingCount atomic.Int64
	// proposeFuncs maps a requestShard to the func() that proposes its hand-off.
	proposeFuncs sync.Map
}

type requestShard struct{ group, shard uint64 }

// ProposeAfterRequest proposes a hand-off after the next requests for its shard, or after
// HandOffWait. It returns when the hand-off is proposed.
func (h *HandOffs) ProposeAfterRequest(group raft.GroupID, shard shardmap.ShardID, propose func()) {
	proposed := make(chan struct{})
	proposeOnce := sync.OnceFunc(func() {
		propose()
		close(proposed)
	})
	h.proposeFuncs.Store(requestShard{uint64(group), uint64(shard)}, proposeOnce)
	h.waitingCount.Add(1)
	defer h.waitingCount.Add(-1)
	select {
	case <-proposed:
	case <-time.After(HandOffWait):
		h.proposeFuncs.Delete(requestShard{uint64(group), uint64(shard)})
		proposeOnce()
	}
}

// HasWaiting reports whether any hand-off is waiting for a request.
func (h *HandOffs) HasWaiting() bool { return h.waitingCount.Load() > 0 }

// OnRequestsProposed proposes the hand-offs that wait for one of these requests.
func (h *HandOffs) OnRequestsProposed(requests []*flotillav1.Request) {
	if h.HasWaiting() {
		for _, q := range requests {
			if propose, ok := h.proposeFuncs.LoadAndDelete(requestShard{q.GetGroup(), q.GetShard()}); ok {
				propose.(func())()
			}
		}
	}
}
