package routing

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// admitSpread admits a spread request: independent operations on several shards of one group (Request.Spread). The call
// is routed by its highest shard, but waits in the lane's queues of all its shards. The group refuses it unless it
// serves them all.
func (r *Router) admitSpread(now time.Time, c *Call) {
	var ok bool
	c.laneShards, ok = appendShards(c.laneShardsBuf[:0], c.Request, r.routes.sharding())
	q := c.Request
	onlyOps := c.kind != kindOutcome && len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) == 0
	if !ok || len(c.laneShards) == 0 || !onlyOps {
		r.refuse(now, c, ReasonInvalid, "a spread request may only have operations on keys")
		return
	}
	c.shard = c.laneShards[len(c.laneShards)-1]
	group := r.routes.owner(c.shard)
	// A snapshot has its own map.
	if q.Snapshot == nil && slices.ContainsFunc(c.laneShards, func(s shardmap.ShardID) bool { return r.routes.owner(s) != group }) {
		r.refuse(now, c, ReasonInvalid, "the keys of a spread request are in several groups")
		return
	}
	r.begin(now, c)
}
