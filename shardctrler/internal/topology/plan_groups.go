package topology

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// birthsMax limits the pending Birth operations.
	birthsMax = 256
	// transfersMax limits the pending leader transfers.
	transfersMax = 16
	// DownAfter is how long a node must be silent to count as down.
	DownAfter = 5 * time.Second
	// LearnerLagMax is how many entries a learner may lag when it becomes a voter. It
	// gets the rest while the joint step commits.
	LearnerLagMax = 64
	// transferLagMax is how many entries a new leader may lag, so that the group pauses
	// only for an election.
	transferLagMax = 64
)

// createGroups creates the first groups when there are enough nodes.
func (p *planner) createGroups() {
	s := p.state
	if len(s.replicaGroups()) > 0 || len(s.Configs) > 0 {
		return
	}
	if uint64(len(p.live)) < s.Policy.Replicas {
		return
	}
	groups := p.placeGroups(int(s.Policy.Groups))
	p.add(CreateGroups{Groups: groups, Owners: firstOwners(len(s.Shards), len(groups))},
		"enough nodes are up (%d): create %d groups of %d replicas for %d shards",
		len(p.live), len(groups), s.Policy.Replicas, len(s.Shards))
}

// firstOwners spreads shards evenly over n groups, which it names by their index.
func firstOwners(shards, n int) []uint64 {
	groups := make([]raft.GroupID, n)
	for i := range groups {
		groups[i] = raft.GroupID(i + 1)
	}
	owners := make([]uint64, shards)
	for i, g := range balanceShards(make([]raft.GroupID, shards), nil, groups) {
		owners[i] = uint64(g - 1)
	}
	return owners
}

// births tells new groups which shards they start with. The first groups get their shards of config 1, and all
// others start empty.
func (p *planner) births() {
	inFlight := 0
	for _, o := range p.state.Operations {
		if _, ok := o.Body.(Birth); ok {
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
			// A group that was adopted after a recovery is not skipped, because it may have shards that it
			// must report first.
			continue
		case g.Initial:
			p.add(Birth{Group: g.ID, Generation: 1}, "the new group gets its shards of config 1")
		default:
			p.add(Birth{Group: g.ID, Generation: 1}, "the new group starts without shards; moves bring them")
		}
		inFlight++
	}
}

// destroy deletes the groups that are being removed and have no shards left.
func (p *planner) destroy() {
	for _, g := range p.state.replicaGroups() {
		if !g.Leaving || p.groupUse(g.ID).shards > 0 || p.state.Unsettled(g.ID) && !p.state.accounted() {
			continue
		}
		if !slices.ContainsFunc(p.state.Moves, func(m Move) bool { return m.Active() && (m.From == g.ID || m.To == g.ID) }) {
			p.add(DestroyGroup{Group: g.ID}, "it is being removed, and its last shard has left")
		}
	}
}
