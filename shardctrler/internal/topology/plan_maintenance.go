package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// The planner treats a node in maintenance like one that restarts, even while it runs and however long it is down; see
// plan_restarts.go. The node is not live, so it gets no replicas or leaderships. But it keeps its replicas and stays the
// preferred leader of its groups, so that no data moves.

// relief returns the node that should take over a group now, because its leader is in maintenance. It does not wait for
// the copy of a replica, which the stop of the leader would interrupt anyway.
func (all maintenances) relief(view *clusterView, g Group, observed ObservedGroup) (raft.NodeID, bool) {
	if !all.has(observed.Leader) || observed.Joint || observed.Hold || observed.Epoch != g.Epoch {
		return 0, false
	}
	return view.successor(observed.Members)
}

// countFreeLater counts the nodes that could join these voters after their maintenance.
func (all maintenances) countFreeLater(view *clusterView, voters []ObservedMember) (n int) {
	for _, m := range all {
		if view.keepsReplicas(m.node) && !slices.ContainsFunc(voters, func(voter ObservedMember) bool { return voter.Node == m.node }) {
			n++
		}
	}
	return n
}

// addMaintenance adds until when a node is in maintenance, and what follows from that.
func (x *Explanation) addMaintenance(s *State, n Node) {
	if m, found := find(s.maintenances, n.ID); found {
		x.addFact("it is %s; `flotilla node maintain %s --end` ends that sooner", m.text(), n.Name)
		x.addFact("until then other nodes lead its groups, it gets no new replicas, it is not replaced, and its failures do not count")
	}
}

// endMaintenances is a step of checkLaterPlans.
func (f *future) endMaintenances() (Obstacle, bool) {
	hadAny := len(f.state.maintenances) > 0
	f.state.maintenances = nil
	return Obstacle{ObstacleBlocked, "maintenance", "the planner waits until no node is in maintenance"}, hadAny
}
