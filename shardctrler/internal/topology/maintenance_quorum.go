package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The voters outside maintenance are always a majority of their group, unless an operator recovers the group from a node
// in maintenance. The state machine checks this for each order, new group and change of members.

// quorumCheck decides whether groups keep their majorities if the nodes in maintenance stop.
type quorumCheck struct {
	state *State
	// observed is empty in the state machine.
	observed Observed
}

// checkStop returns an error if a group needs the node, with its present members or with those of a pending change.
func (q quorumCheck) checkStop(node raft.NodeID) error {
	groups := slices.Clone(q.state.Groups)
	for _, o := range q.state.Operations {
		if change, ok := o.Body.(ChangeMembership); ok {
			groups = append(groups, Group{ID: change.Group, Members: change.Members})
		}
	}
	for _, g := range groups {
		isLost := func(m shardmap.Member) bool { return m.Node == node || q.whyLost(g.ID, m) != "" }
		if hasVoter(g, node) && spareVoters(g.Members, isLost) < 0 {
			return Stalef("node %d cannot stop safely: group %d would have no majority, because %s", node, g.ID, q.whyNeeded(g, node))
		}
	}
	if len(q.observed.Nodes) == 0 {
		return nil
	}
	return q.checkReports(node)
}

// checkReports returns an error unless the leaders of a node's groups confirm the recorded members. A change that was
// given up may still take effect, so even a learner may be a voter by now.
func (q quorumCheck) checkReports(node raft.NodeID) error {
	for _, g := range q.state.Groups {
		switch observed, isReported := q.observed.group(g.ID); {
		case !hasMember(g, node):
		case !isReported:
			return Stalef("node %d cannot stop safely: no leader has reported group %d; try again", node, g.ID)
		case observed.Joint || observed.Epoch != g.Epoch:
			return Stalef("node %d cannot stop safely: group %d is changing its members; try again", node, g.ID)
		}
	}
	return nil
}

func (q quorumCheck) whyNeeded(g Group, node raft.NodeID) phrase.Text {
	for _, m := range g.Members {
		if why := q.whyLost(g.ID, m); why != "" && !m.Learner && m.Node != node {
			return phrase.New("node %d %s", m.Node, why)
		}
	}
	return phrase.New("it has fewer than 3 voting replicas")
}

// whyLost says why a group cannot rely on a member, or returns "".
func (q quorumCheck) whyLost(group raft.GroupID, member shardmap.Member) string {
	if m, found := find(q.state.maintenances, member.Node); found {
		return "is " + m.text()
	}
	observed, _ := q.observed.group(group)
	switch i := slices.IndexFunc(observed.Members, func(m ObservedMember) bool { return m.Node == member.Node }); {
	case !q.state.IsUp(member.Node):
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

// allowsChange reports whether the planner may give a group these members. It is stricter than checkChange, because it
// also counts the other voters that are lost.
func (q quorumCheck) allowsChange(g Group, members []shardmap.Member) bool {
	if !slices.ContainsFunc(members, q.state.maintenances.hasMember) {
		return true
	}
	isLost := func(m shardmap.Member) bool { return q.whyLost(g.ID, m) != "" }
	return !costsMajority(g.Members, members, isLost) && q.state.maintenances.checkChange(g, members) == nil
}

func (all maintenances) hasMember(m shardmap.Member) bool { return all.has(m.Node) }

// checkTarget refuses a node in maintenance as the target of a replica or a leadership.
func (all maintenances) checkTarget(node raft.NodeID) error {
	if m, found := find(all, node); found {
		return Stalef("node %d is %s, and takes no replicas or leaderships", node, m.text())
	}
	return nil
}

// checkChange refuses members that were planned without knowing of a maintenance.
func (all maintenances) checkChange(g Group, members []shardmap.Member) error {
	for _, m := range members {
		isPromoted := !m.Learner && !hasVoter(g, m.Node)
		if err := all.checkTarget(m.Node); err != nil && (m.Replica == 0 || isPromoted) {
			return err
		}
	}
	if costsMajority(g.Members, members, all.hasMember) {
		return Stalef("group %d would have no majority without the nodes in maintenance", g.ID)
	}
	return nil
}

// costsMajority reports whether the voters that are not lost are no majority after a change, and further from it than
// before. So a group that already lacks such a majority can still be repaired step by step.
func costsMajority(before, after []shardmap.Member, isLost func(shardmap.Member) bool) bool {
	return spareVoters(after, isLost) < min(0, spareVoters(before, isLost))
}

// spareVoters returns how many more voters a group can lose. It is negative if the remaining ones are no majority.
func spareVoters(members []shardmap.Member, isLost func(shardmap.Member) bool) int {
	voters := without(members, func(m shardmap.Member) bool { return m.Learner })
	return len(without(voters, isLost)) - len(voters)/2 - 1
}
