package topology

import (
	"cmp"

	"github.com/flotilla-kv/flotilla/internal/base/cost"
)

// Cost returns the microseconds of processor time that the shard's requests take in a second, at the replicas that answer
// them. A write takes about its fixed cost again at each follower.
func (l ShardLoad) Cost() uint64 { return cost.Micros(l.Reads+l.Writes, l.Bytes, l.timedMicros) }

// SetCost sets the measured part of a shard's cost, and the part of the whole cost that followers bear. Both are in
// microseconds a second.
func (l *ShardLoad) SetCost(timedMicros, followerCost uint64) {
	l.timedMicros = timedMicros
	l.followerCost = min(followerCost, l.Cost())
}

// coresForLoad returns the limit with which the node's processor time is compared.
func (n ObservedNode) coresForLoad() float64 {
	if share := n.HostShareMillicores; share > 0 {
		return float64(min(share, cmp.Or(n.Millicores, share))) / 1000
	}
	return n.UsableCores()
}

// costs writes or reads the processor times.
func (c *codec) costs(o *Observed) {
	for i := range o.Nodes {
		c.fields(&o.Nodes[i].BusyMillicores, &o.Nodes[i].HostShareMillicores)
	}
	for _, g := range o.Groups {
		for i := range g.Loads {
			c.fields(&g.Loads[i].timedMicros, &g.Loads[i].followerCost)
		}
	}
}
