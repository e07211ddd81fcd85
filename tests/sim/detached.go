package sim

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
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

// readDelayer delays the detached reads of a node.
type readDelayer struct{ n *node }

// delay is shardkv.ReadHooks.Detach.
func (d readDelayer) delay(request uint64, group raft.GroupID, shard shardmap.ShardID, resume func()) {
	n, w, wasServed := d.n, d.n.w, isServedIn(d.n.kv.ShardStatuses(group), shard)
	delayMax := [...]time.Duration{1, 30, 100, 300}[w.rng.IntN(4)] * time.Millisecond
	n.schedule(w.upTo(delayMax), func() {
		w.note("read resumes", n.num, request, uint64(shard), nil)
		w.counts.Reads.Resumed++
		// The statuses are nil if the replica is gone.
		if shards := n.kv.ShardStatuses(group); wasServed && shards != nil && !isServedIn(shards, shard) {
			w.counts.Reads.ResumedAfterMove++
		}
		resume()
		n.runUntilIdle()
	})
}

func isServedIn(shards []*flotillav1.ShardStatus, shard shardmap.ShardID) bool {
	return slices.ContainsFunc(shards, func(s *flotillav1.ShardStatus) bool {
		return s.GetShard() == uint64(shard) && (s.GetState() == "owned" || s.GetState() == "exporting")
	})
}
