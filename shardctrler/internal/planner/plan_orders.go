package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file carries out an operator's order to move a replica: a learner is added on the target node, and replaces the old
// voter once it has caught up. The order leaves a pin in the group's topology.Placement, which keeps balancing from undoing
// the move. The file also removes the learners of orders that were taken back.

// replicaSet holds the members of a group, classified by whether they can stay.
type replicaSet struct {
	group    topology.Group
	observed topology.ObservedGroup
	// kept has those of the voters that are healthy, and usable has the learners that may become voters.
	voters, kept, usable []topology.ObservedMember
	// size is the number of voters that the group should have.
	size int
}

// followPlacement plans the next step of a group whose replicas an operator has decided about. It returns false if the
// usual rules apply.
func (p *planner) followPlacement(r replicaSet) bool {
	placement := p.state.Placement(r.group.ID)
	if pin, isPending := placement.Pending(); isPending && r.moveReplica(p, pin) {
		return true
	}
	return r.dropAbandoned(p, placement)
}

// moveReplica plans the next step of an ordered move, once the queue has added its learner. It returns false if the
// group needs a repair first, or if the target cannot take the replica now.
func (r replicaSet) moveReplica(p *planner, pin topology.ReplicaPin) bool {
	b := r.blockerOf(&p.clusterView, pin)
	if b.wait == WaitsForDisk {
		p.warn("the replica of group %d cannot move to node %d, because its disk would be more than %.0f %% full: "+
			"enlarge the disk, delete data or run `flotilla group unpin %d`", r.group.ID, pin.Node, 100*fillMax, r.group.ID)
	}
	if i := r.learnerOn(pin.Node); i >= 0 && b.wait == Runs {
		p.release(r.group.ID, pin.From)
		if p.mayVote(r.usable[i]) {
			p.replaceVoters(r.group, r.observed, r.keptWithout(pin.From), r.usable[i:i+1], "the learner that an operator has asked for has caught up")
		}
	} else if b.wait == Runs && r.group.ID == raft.ConfigGroup {
		// The config group bypasses the queue.
		p.addLearners(r.group, r.voters, nil, []CandidateNode{{ID: pin.Node}}, "an operator moves the replica of group %d from node %d to node %d",
			r.group.ID, pin.From, pin.Node)
	}
	return b.wait == Runs
}

// blockerOf returns what keeps an ordered move from going on, apart from the other copies in the queue.
func (r replicaSet) blockerOf(view *clusterView, pin topology.ReplicaPin) blocker {
	switch {
	case len(r.keptWithout(pin.From)) != r.size-1 || len(r.voters) != r.size || view.hasLostVoter(r.voters):
		return blocker{wait: WaitsForChange, group: r.group.ID}
	case r.learnerOn(pin.Node) >= 0:
	case hasDamage(r.observed):
		return blocker{wait: WaitsForRecovery, group: r.group.ID}
	case r.group.HasMember(pin.Node):
		return blocker{wait: WaitsForChange, group: r.group.ID}
	case view.state.Maintenances.Has(pin.Node):
		return blocker{wait: WaitsForMaintenance, node: pin.Node}
	case !view.isLive(pin.Node):
		return blocker{wait: WaitsForNode, node: pin.Node}
	case !view.hasRoom(pin.Node, r.group.ID):
		return blocker{wait: WaitsForDisk, node: pin.Node}
	}
	// The order's learner replaces all others.
	return limitOfMembers(view.state, r.group.ID, len(r.voters))
}

// blockedConfigOrder returns the ordered move of a replica of the config group if it waits for its target, and otherwise
// nothing. The queue omits that copy.
func (view *clusterView) blockedConfigOrder() []Copy {
	pin, isPending := view.state.Placement(raft.ConfigGroup).Pending()
	if !isPending || view.isLive(pin.Node) {
		return nil
	}
	wait := topology.Choose(view.state.Maintenances.Has(pin.Node), WaitsForMaintenance, WaitsForNode)
	return []Copy{{Urgency: UrgencyOrder, Group: raft.ConfigGroup, Node: pin.Node, Wait: wait, WaitNode: pin.Node}}
}

func (r replicaSet) keptWithout(node raft.NodeID) []topology.ObservedMember {
	return slices.DeleteFunc(slices.Clone(r.kept), func(m topology.ObservedMember) bool { return m.Node == node })
}

// learnerOn returns the index of the usable learner on a node, or -1.
func (r replicaSet) learnerOn(node raft.NodeID) int {
	return slices.IndexFunc(r.usable, func(m topology.ObservedMember) bool { return m.Node == node })
}

// dropAbandoned removes the learners of an undone drain, order or setting, as far as the group does not need them. It reports
// whether there are any.
func (r replicaSet) dropAbandoned(p *planner, placement topology.Placement) bool {
	needed := max(0, r.size-len(r.kept))
	isUndone := func(m topology.ObservedMember) bool { return m.Replica <= placement.Abandoned }
	if len(r.usable) <= needed || !slices.ContainsFunc(r.usable, isUndone) {
		return false
	}
	const reason = "a drain or an order was undone, so its learner is not needed"
	if needed == 0 {
		p.replaceVoters(r.group, r.observed, r.kept, nil, reason)
		return true
	}
	if hasDamage(r.observed) {
		return false
	}
	best := slices.SortedStableFunc(slices.Values(r.usable), func(a, b topology.ObservedMember) int {
		return cmp.Or(cmp.Compare(p.crowdingOf(a, r.kept), p.crowdingOf(b, r.kept)),
			falseFirst(!isCaughtUp(a), !isCaughtUp(b)), cmp.Compare(b.WrittenBytes, a.WrittenBytes))
	})
	p.addLearners(r.group, r.voters, best[:needed], nil, reason)
	return true
}

// isAbandoned reports whether the order that a learner was added for was undone, and no new one asks for it.
func isAbandoned(p topology.Placement, learner topology.ObservedMember) bool {
	order, _ := p.Pending()
	return learner.Replica <= p.Abandoned && order.Node != learner.Node
}

// isPinned reports whether the replica on a node is pinned, and no order moves it away.
func isPinned(p topology.Placement, node raft.NodeID) bool {
	order, _ := p.Pending()
	return order.From != node && slices.ContainsFunc(p.Pins, func(pin topology.ReplicaPin) bool { return pin.Node == node })
}

// allowsBalancing reports whether the planner may move a replica between two nodes of its own accord.
func allowsBalancing(p topology.Placement, from, to raft.NodeID) bool {
	return !slices.ContainsFunc(p.Pins, func(pin topology.ReplicaPin) bool { return pin.Pending || pin.Node == from || pin.From == to })
}
