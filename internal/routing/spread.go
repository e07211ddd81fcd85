package routing

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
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
	if message := r.spreadRefusal(c); message != "" {
		r.refuse(now, c, ReasonInvalid, message)
		return
	}
	r.begin(now, c)
}

// spreadRefusal says why no single group can serve all shards of a call. It returns "" if one can.
func (r *Router) spreadRefusal(c *Call) string {
	group := r.routes.owner(c.shard)
	switch {
	case c.Request.GetSpread() && r.routes.current.Level < protocol.Level3:
		return "a spread request needs feature level 3"
	case slices.ContainsFunc(c.laneShards, func(s shardmap.ShardID) bool { return r.routes.owner(s) != group }):
		return "the keys of a spread request are in several groups"
	}
	return ""
}
