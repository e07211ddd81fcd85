package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file has the planner's rules for damaged replicas. Groups repair their replicas themselves. The planner only
// avoids interfering, and replaces a replica whose repair does not happen.

func isDamaged(m topology.ObservedMember) bool { return m.Damaged }

func hasDamage(g topology.ObservedGroup) bool { return slices.ContainsFunc(g.Members, isDamaged) }

// isIntact reports whether a member is known to have all data. It is not enough that no damage is reported, because
// a new leader knows nothing about a member that has not responded to it.
func (view *clusterView) isIntact(m topology.ObservedMember) bool {
	return !m.Damaged && isCaughtUp(m) && view.observedNode(m.Node).Alive
}

// lacksIntact reports whether a group has damaged members, and none that is known to be intact.
func (view *clusterView) lacksIntact(id raft.GroupID) bool {
	observed, _ := view.observedGroup(id)
	return hasDamage(observed) && !slices.ContainsFunc(observed.Members, view.isIntact)
}

// noteRepair makes the balancing of replicas wait for a change of a group's members. It does not wait for a group without
// a whole replica, whose change may never end.
func (p *planner) noteRepair(id raft.GroupID) { p.repairing = p.repairing || !p.lacksIntact(id) }

// risksData reports whether a change would remove a replica that may have the last readable copy of a record. If no
// intact replica stays, any replica may have that copy, even one that is damaged or down.
func (view *clusterView) risksData(observed topology.ObservedGroup, staying []topology.ObservedMember) bool {
	leavesWithData := func(m topology.ObservedMember) bool {
		return !slices.Contains(staying, m) && (!m.Learner || isCaughtUp(m))
	}
	return hasDamage(observed) && !slices.ContainsFunc(staying, view.isIntact) && slices.ContainsFunc(observed.Members, leavesWithData)
}

// CheckLastIntactCopy refuses to remove a node that is down if all other voters of one of its groups are damaged or down.
// The node may have the last intact copy, and once it is removed, it can never return to repair the others.
func CheckLastIntactCopy(s *topology.State, o topology.Observed, node raft.NodeID) error {
	if n, known := s.Node(node); !known || n.State != shardmap.NodeDown {
		return nil
	}
	for _, observed := range o.Groups {
		voters, _ := splitMembers(observed.Members)
		onNode := func(m topology.ObservedMember) bool { return m.Node == node }
		intactElsewhere := func(m topology.ObservedMember) bool { return m.Node != node && !m.Damaged && s.IsUp(m.Node) }
		if hasDamage(observed) && slices.ContainsFunc(voters, onNode) && !slices.ContainsFunc(voters, intactElsewhere) {
			return topology.Stalef("node %d may have the last readable copy of data of group %d, whose other replicas are damaged: "+
				"bring the node back, or wait until one of them is repaired. If it is permanently lost, add --accept-loss", phrase.Node(node), observed.ID)
		}
	}
	return nil
}

// isRepairOverdue reports whether a member has been damaged for as long as the duration of the setting replace-after,
// without a repair.
func (view *clusterView) isRepairOverdue(m topology.ObservedMember) bool {
	return m.Damaged && m.Unrepaired >= topology.ReplaceAfter(view.state.Policy)
}

// keepsVoter reports whether a voter stays. A voter whose repair is overdue leaves if another node can take over.
func (view *clusterView) keepsVoter(observed topology.ObservedGroup, m topology.ObservedMember) bool {
	if !view.keepsReplicas(m.Node) {
		return false
	}
	if !view.isRepairOverdue(m) || view.lacksIntact(observed.ID) {
		return true
	}
	_, learners := splitMembers(observed.Members)
	return len(learners) == 0 && len(view.candidatesWithRoom(observed.ID, observed.Members)) == 0
}

// addDamage adds the damaged replicas of a group, and what the planner does about them.
func (x *Explanation) addDamage(p *planner, observed topology.ObservedGroup) {
	lacksIntact := p.lacksIntact(observed.ID)
	for _, m := range observed.Members {
		switch {
		case m.Damaged && lacksIntact:
			x.addFact("its replica on node %d is damaged", phrase.Node(m.Node))
		case m.Damaged:
			x.addFact("its replica on node %d is damaged: it is given no leadership, and moves to another node if no repair begins within %v",
				phrase.Node(m.Node), topology.ReplaceAfter(p.state.Policy))
		}
	}
	if lacksIntact {
		x.addFact("no replica is known to be whole, so none is removed, and no move of a shard is started")
	}
}
