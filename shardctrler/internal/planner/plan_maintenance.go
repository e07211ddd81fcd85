package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The planner treats a node in maintenance like one that restarts, even while it runs and however long it is down; see
// plan_restarts.go. The node is not live, so it gets no replicas or leaderships. But it keeps its replicas and stays the
// preferred leader of its groups, so that no data moves.

// maintenanceRelief returns the node that should take over a group now, because its leader is in maintenance. It does not wait for
// the copy of a replica, which the stop of the leader would interrupt anyway.
func maintenanceRelief(all topology.Maintenances, view *clusterView, g topology.Group, observed topology.ObservedGroup) (raft.NodeID, bool) {
	if !all.Has(observed.Leader) || observed.Joint || observed.Hold || observed.Epoch != g.Epoch {
		return 0, false
	}
	return view.successor(observed.Members)
}

// countFreeLater counts the nodes that could join these voters after their maintenance.
func countFreeLater(all topology.Maintenances, view *clusterView, voters []topology.ObservedMember) (n int) {
	for _, m := range all {
		if view.keepsReplicas(m.Node) && !slices.ContainsFunc(voters, func(voter topology.ObservedMember) bool { return voter.Node == m.Node }) {
			n++
		}
	}
	return n
}

// addMaintenance adds until when a node is in maintenance, and what follows from that.
func (x *Explanation) addMaintenance(s *topology.State, n topology.Node) {
	if m, found := topology.Find(s.Maintenances, n.ID); found {
		x.addFact("it is %s; `flotilla node maintain %s --end` ends that sooner", m.Text(), n.Name)
		x.addFact("until then other nodes lead its groups, it gets no new replicas, it is not replaced, and its failures do not count")
	}
}

// endMaintenances is a step of checkLaterPlans.
func (f *future) endMaintenances() (Obstacle, bool) {
	hadAny := len(f.state.Maintenances) > 0
	f.state.Maintenances = nil
	return Obstacle{ObstacleBlocked, "maintenance", "the planner waits until no node is in maintenance"}, hadAny
}

// allowsChange reports whether the planner may give a group these members. It is stricter than checkChange, because it
// also counts the other voters that are lost.
func allowsChange(q topology.QuorumCheck, g topology.Group, members []shardmap.Member) bool {
	if !slices.ContainsFunc(members, q.State.Maintenances.HasMember) {
		return true
	}
	isLost := func(m shardmap.Member) bool { return q.WhyLost(g.ID, m) != "" }
	return !topology.CostsMajority(g.Members, members, isLost) && q.State.Maintenances.CheckChange(g, members) == nil
}
