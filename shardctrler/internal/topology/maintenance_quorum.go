package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The voters outside maintenance are always a majority of their group, unless an operator recovers the group from a node
// in maintenance. The state machine checks this for each order, new group and change of members.

// QuorumCheck decides whether groups keep their majorities if the nodes in maintenance stop.
type QuorumCheck struct {
	State *State
	// Observed is empty in the state machine.
	Observed Observed
}

// checkStop returns an error if a group needs the node, with its present members or with those of a pending change.
func (q QuorumCheck) checkStop(node raft.NodeID) error {
	groups := slices.Clone(q.State.Groups)
	for _, o := range q.State.Operations {
		if change, ok := o.Body.(ChangeMembership); ok {
			groups = append(groups, Group{ID: change.Group, Members: change.Members})
		}
	}
	for _, g := range groups {
		isLost := func(m shardmap.Member) bool { return m.Node == node || q.WhyLost(g.ID, m) != "" }
		if hasVoter(g, node) && spareVoters(g.Members, isLost) < 0 {
			return Stalef("node %d cannot stop safely: group %d would have no majority, because %s", phrase.Node(node), g.ID, q.whyNeeded(g, node))
		}
	}
	if len(q.Observed.Nodes) == 0 {
		return nil
	}
	return q.checkReports(node)
}

// checkReports returns an error unless the leaders of a node's groups confirm the recorded members. A change that was
// given up may still take effect, so even a learner may be a voter by now.
func (q QuorumCheck) checkReports(node raft.NodeID) error {
	for _, g := range q.State.Groups {
		switch observed, isReported := q.Observed.Group(g.ID); {
		case !g.HasMember(node):
		case !isReported:
			return Stalef("node %d cannot stop safely: no leader has reported group %d; try again", phrase.Node(node), g.ID)
		case observed.Joint || observed.Epoch != g.Epoch:
			return Stalef("node %d cannot stop safely: group %d is changing its members; try again", phrase.Node(node), g.ID)
		}
	}
	return nil
}

func (q QuorumCheck) whyNeeded(g Group, node raft.NodeID) phrase.Text {
	for _, m := range g.Members {
		if why := q.WhyLost(g.ID, m); why != "" && !m.Learner && m.Node != node {
			return phrase.New("node %d %s", phrase.Node(m.Node), why)
		}
	}
	return phrase.New("it has fewer than 3 voting replicas")
}

// WhyLost says why a group cannot rely on a member, or returns "".
func (q QuorumCheck) WhyLost(group raft.GroupID, member shardmap.Member) string {
	if m, found := Find(q.State.Maintenances, member.Node); found {
		return "is " + m.Text()
	}
	observed, _ := q.Observed.Group(group)
	switch i := slices.IndexFunc(observed.Members, func(m ObservedMember) bool { return m.Node == member.Node }); {
	case !q.State.IsUp(member.Node):
		return "is down"
	case member.Gone:
		return "does not run its replica"
	case i < 0:
	case observed.Members[i].Damaged:
		return "has damaged data"
	case observed.Members[i].Lag < 0 || observed.Members[i].Lag > limits.CaughtUpLagMax:
		return "has not caught up"
	}
	return ""
}

// HasMember reports whether a member's node is in maintenance.
func (all Maintenances) HasMember(m shardmap.Member) bool { return all.Has(m.Node) }

// checkTarget refuses a node in maintenance as the target of a replica or a leadership.
func (all Maintenances) checkTarget(node raft.NodeID) error {
	if m, found := Find(all, node); found {
		return Stalef("node %d is %s, and takes no replicas or leaderships", phrase.Node(node), m.Text())
	}
	return nil
}

// CheckChange refuses members that were planned without knowing of a maintenance.
func (all Maintenances) CheckChange(g Group, members []shardmap.Member) error {
	for _, m := range members {
		isPromoted := !m.Learner && !hasVoter(g, m.Node)
		if err := all.checkTarget(m.Node); err != nil && (m.Replica == 0 || isPromoted) {
			return err
		}
	}
	if CostsMajority(g.Members, members, all.HasMember) {
		return Stalef("group %d would have no majority without the nodes in maintenance", g.ID)
	}
	return nil
}

// CostsMajority reports whether the voters that are not lost are no majority after a change, and further from it than
// before. So a group that already lacks such a majority can still be repaired step by step.
func CostsMajority(before, after []shardmap.Member, isLost func(shardmap.Member) bool) bool {
	return spareVoters(after, isLost) < min(0, spareVoters(before, isLost))
}

// spareVoters returns how many more voters a group can lose. It is negative if the remaining ones are no majority.
func spareVoters(members []shardmap.Member, isLost func(shardmap.Member) bool) int {
	voters := Without(members, func(m shardmap.Member) bool { return m.Learner })
	return len(Without(voters, isLost)) - len(voters)/2 - 1
}
