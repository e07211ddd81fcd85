package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// CandidateNode is a node as placement sees it: a candidate for a replica.
type CandidateNode struct {
	ID   raft.NodeID
	Zone string
	// Load is the number of replicas on the node.
	Load int
}

func isAmong(candidates []CandidateNode, id raft.NodeID) bool {
	return slices.ContainsFunc(candidates, func(s CandidateNode) bool { return s.ID == id })
}

// pickCandidates chooses n different nodes for a group that already has replicas on the occupied nodes. It prefers the
// zone with the fewest replicas of the group, then the node that the function compare sorts first, then the lowest ID.
// That function also receives the candidates that were chosen so far. The result is shorter if there are too few
// candidates.
func (z zoning) pickCandidates(candidates, occupied []CandidateNode, n int, compare func(a, b CandidateNode, chosen []CandidateNode) int) []CandidateNode {
	chosen := slices.Clone(occupied)
	remaining := slices.Clone(candidates)
	for range n {
		remaining = slices.DeleteFunc(remaining, func(s CandidateNode) bool { return isAmong(chosen, s.ID) })
		if len(remaining) == 0 {
			break
		}
		best := slices.MinFunc(remaining, func(a, b CandidateNode) int {
			if order := cmp.Compare(z.crowding(a.Zone, chosen), z.crowding(b.Zone, chosen)); order != 0 {
				return order
			}
			return cmp.Or(compare(a, b, chosen), cmp.Compare(a.ID, b.ID))
		})
		chosen = append(chosen, best)
	}
	return chosen[len(occupied):]
}

// compareFullnessWithReplica compares two nodes by how full they would be with another replica. The emptier one sorts
// first.
func (l *layout) compareFullnessWithReplica(a, b CandidateNode) int {
	first, second := l.nodeUse(a.ID), l.nodeUse(b.ID)
	return cmp.Or(falseFirst(first.isOverfull(), second.isOverfull()), cmp.Compare(first.fullness(1), second.fullness(1)))
}

// placeGroups chooses the nodes of n new groups, and counts their replicas in the layout. There must be at
// least as many live nodes as replicas.
func (view *clusterView) placeGroups(n int) []topology.NewGroup {
	partners, balancer := make(partnerSets), view.newLeaderBalancer()
	for _, g := range view.state.DataGroups() {
		if !g.Leaving {
			partners.add(view.groupUse(g.ID).nodes)
			balancer.ledCounts[g.Preferred]++
		}
	}
	compare := func(a, b CandidateNode, chosen []CandidateNode) int {
		if order := view.compareFullnessWithReplica(a, b); order != 0 {
			return order
		}
		return cmp.Compare(partners.cost(a.ID, chosen), partners.cost(b.ID, chosen))
	}
	groups, candidates := make([]topology.NewGroup, n), view.trustedCandidates(view.liveCandidates, int(view.state.Policy.Replicas))
	zones, fitting := view.zoning, view.zoning.groupsThatFit(&view.layout, candidates, len(view.state.ServingGroups()), n)
	for i := range groups {
		if i == fitting {
			zones.leaderZone = ""
		}
		for _, s := range zones.pickCandidates(candidates, nil, int(view.state.Policy.Replicas), compare) {
			groups[i].Nodes = append(groups[i].Nodes, s.ID)
			view.nodeUse(s.ID).add(1 /* weight */, 1 /* replicas */)
		}
		partners.add(groups[i].Nodes)
		balancer.add(topology.BestLeaders(view.state, topology.Group{}, groups[i].Nodes), 0 /* no leader yet */)
	}
	balancer.assignLeaderless()
	balancer.balance()
	for i, leader := range balancer.leaders {
		groups[i].Preferred = leader
	}
	return groups
}

// partnerSets maps each node to the nodes that share a group with it.
type partnerSets map[raft.NodeID]map[raft.NodeID]bool

// partnersWanted is how many partners a node should have. Partners are nodes that share a group. If a node with few
// partners fails, those few must take over all its work and rebuild all its replicas. With many, it sends many pings.
const partnersWanted = 6

func (p partnerSets) add(group []raft.NodeID) {
	for _, a := range group {
		if p[a] == nil {
			p[a] = make(map[raft.NodeID]bool)
		}
		for _, b := range group {
			if a != b {
				p[a][b] = true
			}
		}
	}
}

// cost counts the nodes that a node should not share a new group with. While both nodes have fewer than partnersWanted
// partners, a node counts if it is already a partner. Once either has enough, a node counts if it is not a partner yet.
func (p partnerSets) cost(id raft.NodeID, candidates []CandidateNode) (cost int) {
	for _, s := range candidates {
		if wantMore := max(len(p[id]), len(p[s.ID])) < partnersWanted; p[id][s.ID] == wantMore {
			cost++
		}
	}
	return cost
}
