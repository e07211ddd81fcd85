package routing

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// admitSpread admits a call with Request.Spread. It is an ordinary call to the highest of its shards, which has places in
// the lane's queues of all of them. The group refuses it if it does not serve them all.
func (r *Router) admitSpread(now time.Time, c *Call) {
	var ok bool
	c.places, ok = appendShards(c.placeSpace[:0], c.Request, len(r.routes.owners))
	q := c.Request
	onlyOps := c.kind != kindOutcome && len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) == 0
	switch {
	case !ok || len(c.places) == 0 || !onlyOps:
		r.refuse(now, c, ReasonInvalid, "a spread request may only have operations on keys")
		return
	case r.routes.current.Level < protocol.Level3:
		r.refuse(now, c, ReasonInvalid, "a spread request needs feature level 3")
		return
	}
	c.shard = c.places[len(c.places)-1]
	group := r.routes.owner(c.shard)
	if slices.ContainsFunc(c.places, func(s shardmap.ShardID) bool { return r.routes.owner(s) != group }) {
		r.refuse(now, c, ReasonInvalid, "the keys of a spread request are in several groups")
		return
	}
	r.begin(now, c)
}
