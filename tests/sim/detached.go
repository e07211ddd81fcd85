package sim

import (
	"context"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/readhook"
	"github.com/flotilla-kv/flotilla/raft"
)

// A node detaches a read that is slow or lacks memory. The read has its read index already, but takes its view only when
// it gets a processor. The simulation draws that delay, so that locks, moves and faults fall between the two.

// ReadCounts counts how the attempts of reads have ended, by the outcomes of shardkv/internal/reads.
type ReadCounts struct {
	Answered, Locked, Expired, NeedsResources, NeedsGroups, Failed int
	// Resumed counts the detached reads that have run, and ResumedAfterMove those whose shard had left in the meantime.
	Resumed, ResumedAfterMove int
}

func (c *ReadCounts) add(o ReadCounts) {
	c.Answered += o.Answered
	c.Locked += o.Locked
	c.Expired += o.Expired
	c.NeedsResources += o.NeedsResources
	c.NeedsGroups += o.NeedsGroups
	c.Failed += o.Failed
	c.Resumed += o.Resumed
	c.ResumedAfterMove += o.ResumedAfterMove
}

func (c *ReadCounts) countOutcome(name string) {
	switch name {
	case "Answered":
		c.Answered++
	case "Locked":
		c.Locked++
	case "Expired":
		c.Expired++
	case "NeedsResources":
		c.NeedsResources++
	case "NeedsGroups":
		c.NeedsGroups++
	case "Failed":
		c.Failed++
	default:
		panic("a read has the unknown outcome " + name)
	}
}

// hookedRequest is a request that has arrived at a node.
type hookedRequest struct {
	n *node
	q *flotillav1.Request
}

func (r hookedRequest) submit(done func(*flotillav1.Response)) {
	hooks := &readhook.Hooks{OnOutcome: r.n.w.counts.Reads.countOutcome, Detach: r.delay}
	r.n.kv.Submit(readhook.With(context.Background(), hooks), []*flotillav1.Request{r.q}, done)
}

func (r hookedRequest) delay(resume func()) {
	n, w, wasServed := r.n, r.n.w, r.isServed(r.shards())
	delayMax := [...]time.Duration{1, 30, 100, 300}[w.rng.IntN(4)] * time.Millisecond
	n.schedule(w.upTo(delayMax), func() {
		w.note("read resumes", n.num, r.q.GetId(), r.q.GetShard(), nil)
		w.counts.Reads.Resumed++
		if shards := r.shards(); wasServed && shards != nil && !r.isServed(shards) {
			w.counts.Reads.ResumedAfterMove++
		}
		resume()
		n.runUntilIdle()
	})
}

// shards returns the shards of the request's replica, or nil if that is gone.
func (r hookedRequest) shards() []*flotillav1.ShardStatus {
	return r.n.kv.ShardStatuses(raft.GroupID(r.q.GetGroup()))
}

func (r hookedRequest) isServed(shards []*flotillav1.ShardStatus) bool {
	return slices.ContainsFunc(shards, func(s *flotillav1.ShardStatus) bool {
		return s.GetShard() == r.q.GetShard() && (s.GetState() == "owned" || s.GetState() == "exporting")
	})
}
