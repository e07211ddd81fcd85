package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file has what the steps of a plan need to know about damaged replicas. Groups repair those themselves. The
// planner only stays out of the way, and replaces a replica whose repair does not happen.

func isDamaged(m ObservedMember) bool { return m.Damaged }

func (g ObservedGroup) hasDamage() bool { return slices.ContainsFunc(g.Members, isDamaged) }

// withoutDamage returns the group as if all its members were whole. It does not change the members of g.
func (g ObservedGroup) withoutDamage() ObservedGroup {
	if !g.hasDamage() {
		return g
	}
	g.Members = slices.Clone(g.Members)
	for i := range g.Members {
		g.Members[i].Damaged = false
		g.Members[i].Unrepaired = 0
	}
	return g
}

// isWhole reports whether a member is known to have all data. It is not enough that no damage is reported, because a
// new leader knows nothing about a member that has not answered it.
func (p *planner) isWhole(m ObservedMember) bool {
	return !m.Damaged && m.caughtUp() && p.heard(m.Node).Alive
}

// lacksWhole reports whether a group has damaged members, and none that is known to be whole.
func (p *planner) lacksWhole(id raft.GroupID) bool {
	seen, _ := p.group(id)
	return seen.hasDamage() && !slices.ContainsFunc(seen.Members, p.isWhole)
}

// risksData reports whether a change would remove a replica that may have the last readable copy of a record. If no
// whole replica stays, that may be any of them, even one that is damaged or down.
func (p *planner) risksData(seen ObservedGroup, staying []ObservedMember) bool {
	leavesWithData := func(m ObservedMember) bool { return !slices.Contains(staying, m) && (!m.Learner || m.caughtUp()) }
	return seen.hasDamage() && !slices.ContainsFunc(staying, p.isWhole) && slices.ContainsFunc(seen.Members, leavesWithData)
}

// CheckLastWhole refuses to remove a node that is down if all other voters of one of its groups are damaged. The node
// could never return to repair them.
func CheckLastWhole(s *State, o Observed, node raft.NodeID) error {
	if n, known := s.node(node); !known || n.State != shardmap.NodeDown {
		return nil
	}
	for _, seen := range o.Groups {
		voters, _ := splitMembers(seen.Members)
		there := func(m ObservedMember) bool { return m.Node == node }
		wholeElsewhere := func(m ObservedMember) bool { return m.Node != node && !m.Damaged && s.IsUp(m.Node) }
		if seen.hasDamage() && slices.ContainsFunc(voters, there) && !slices.ContainsFunc(voters, wholeElsewhere) {
			return Stalef("node %d may have the last readable copy of data of group %d, whose other replicas are damaged: "+
				"bring the node back, or wait until one of them is repaired. If it is permanently lost, add --accept-loss", node, seen.ID)
		}
	}
	return nil
}

// overdue reports whether a member has been damaged for replace-after without a repair.
func (p *planner) overdue(m ObservedMember) bool {
	return m.Damaged && m.Unrepaired >= p.state.Policy.replaceAfter()
}

// keepsVoter reports whether a voter stays. One whose repair is overdue leaves if another node can take over.
func (p *planner) keepsVoter(seen ObservedGroup, m ObservedMember) bool {
	if !p.keeps(m.Node) {
		return false
	}
	if !p.overdue(m) || p.lacksWhole(seen.ID) {
		return true
	}
	_, learners := splitMembers(seen.Members)
	return len(learners) == 0 && len(p.takers(seen.ID, seen.Members)) == 0
}

// damage adds the damaged replicas of a group, and what the planner does about them.
func (x *Explanation) damage(p *planner, seen ObservedGroup) {
	lacksWhole := p.lacksWhole(seen.ID)
	for _, m := range seen.Members {
		switch {
		case m.Damaged && lacksWhole:
			x.fact("its replica on node %d is damaged", m.Node)
		case m.Damaged:
			x.fact("its replica on node %d is damaged: it is given no leadership, and moves to another node if no repair begins within %v",
				m.Node, p.state.Policy.replaceAfter())
		}
	}
	if lacksWhole {
		x.fact("no replica is known to be whole, so none is removed, and no move of a shard is started")
	}
}
