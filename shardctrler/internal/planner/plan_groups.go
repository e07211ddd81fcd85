package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// birthsMax limits the pending Birth operations.
	birthsMax = 256
	// transfersMax limits the pending leader transfers.
	transfersMax = 16
	// LearnerLagMax is how many entries a learner may lag when it becomes a voter. It receives the remaining entries
	// while the joint step commits.
	LearnerLagMax = 64
	// transferLagMax is how many entries the target of a leader transfer may lag. The limit ensures that the group
	// pauses only for an election, not for the target to catch up.
	transferLagMax = 64
)

// planFirstGroups creates the first groups when there are enough nodes.
func (p *planner) planFirstGroups() {
	s := p.state
	if len(s.DataGroups()) > 0 || len(s.Configs) > 0 {
		return
	}
	if uint64(len(p.liveCandidates)) < s.Policy.Replicas {
		return
	}
	groups := p.placeGroups(int(s.Policy.Groups))
	spread := firstOwners
	if s.Policy.Hash == shardmap.Slots {
		spread = neighbouringOwners
	}
	p.add(topology.CreateGroups{Groups: groups, Owners: spread(len(s.Shards), len(groups))},
		"enough nodes are up (%d): create %d groups of %d replicas for %d shards",
		len(p.liveCandidates), len(groups), s.Policy.Replicas, len(s.Shards))
}

// firstOwners spreads shards evenly over n groups, which it names by their index.
func firstOwners(shards, n int) []uint64 {
	groups := make([]raft.GroupID, n)
	for i := range groups {
		groups[i] = raft.GroupID(i + 1)
	}
	owners := make([]uint64, shards)
	for i, g := range topology.BalanceShards(make([]raft.GroupID, shards), nil, groups) {
		owners[i] = uint64(g - 1)
	}
	return owners
}

// planBirths plans a Birth for each new group: the operation that tells it which shards it starts with. The cluster's first
// groups get their shards from the first assignment (config 1), and all others start empty.
func (p *planner) planBirths() {
	inFlight := 0
	for _, o := range p.state.Operations {
		if _, ok := o.Body.(topology.Birth); ok {
			inFlight++
		}
	}
	for _, g := range p.state.Groups {
		if inFlight >= birthsMax {
			return
		}
		switch {
		case g.Born || p.pending[g.ID]:
			continue
		case g.Leaving && !p.state.Unsettled(g.ID):
			// A group that is being removed needs no Birth. A group in doubt after a recovery gets one anyway, because
			// it may have shards, and must be born before it can report them.
			continue
		case g.Initial:
			p.add(topology.Birth{Group: g.ID, Generation: 1}, "the new group gets its shards of config 1")
		default:
			p.add(topology.Birth{Group: g.ID, Generation: 1}, "the new group starts without shards; moves bring them")
		}
		inFlight++
	}
}

// planDestroyGroups deletes the groups that are being removed and have no shards left.
func (p *planner) planDestroyGroups() {
	for _, g := range p.state.DataGroups() {
		if !g.Leaving || p.groupUse(g.ID).shardCount > 0 {
			continue
		}
		if p.state.Unsettled(g.ID) && !allShardsLocated(p.state) {
			continue
		}
		if !slices.ContainsFunc(p.state.Moves, func(m topology.Move) bool { return m.Active() && (m.From == g.ID || m.To == g.ID) }) {
			p.add(topology.DestroyGroup{Group: g.ID}, "it is being removed, and its last shard has left")
		}
	}
}
