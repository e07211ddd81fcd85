package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// replicaQueue is the part of the queue that deals with the replicas of data groups. It adds learners, and removes those
// that must not go on. When a learner has caught up, plan_replicas.go takes over.
type replicaQueue struct {
	*copyQueue
	byGroup map[raft.GroupID]*queuedGroup
}

// queuedGroup is a group that has learners or needs some.
type queuedGroup struct {
	topology.Group
	voters []topology.ObservedMember
	// kept holds the voters that stay.
	kept []topology.ObservedMember
	// learners holds the learners that stay, and those that this plan adds. The latter have no replica ID.
	learners []topology.ObservedMember
	// learnerBlocker is what one of the learners waits for, if that may last. The next round of copies waits for it too.
	learnerBlocker blocker
	// mayChange is true if the group's leader has reported these members, and no other operation is pending.
	mayChange bool
	// reason says why the learners change. It is empty if they do not.
	reason string
}

// collect adds the learners to the queue, and the replicas that groups lack.
func (q *replicaQueue) collect() {
	q.byGroup = make(map[raft.GroupID]*queuedGroup)
	for _, g := range q.state.DataGroups() {
		if g.Born {
			q.collectGroup(g)
		}
	}
}

// collectGroup matches the learners of a group with its needs, so that the oldest learner serves the most urgent need.
func (q *replicaQueue) collectGroup(g topology.Group) {
	observed, isCurrent := q.currentMembers(g)
	group := &queuedGroup{Group: g, mayChange: isCurrent && !q.pending[g.ID]}
	voters, learners := splitMembers(observed.Members)
	group.voters = voters
	group.kept = slices.DeleteFunc(slices.Clone(voters), func(m topology.ObservedMember) bool { return !q.keepsVoter(observed, m) })
	needs := q.needsOf(group)
	pin, isOrdered := q.state.Placement(g.ID).Pending()
	if len(needs)+len(learners) == 0 && !isOrdered {
		return
	}
	q.byGroup[g.ID] = group
	if isOrdered && q.collectOrder(group, observed, learners, pin, needs) {
		return
	}
	for _, m := range learners {
		c := Copy{Urgency: UrgencyBalancing}
		if len(needs) > 0 {
			c = needs[0]
		}
		if reason := q.reasonToRemove(g, observed, m, c); reason != "" {
			if isCaughtUp(m) {
				// The learner may have the last whole copy, so planGroupReplicas decides about it.
				group.learners = append(group.learners, m)
			} else {
				group.reason = reason
			}
			continue
		}
		needs = needs[min(1, len(needs)):]
		q.collectLearner(group, m, c)
	}
	if q.isBeingEmptied(g, observed) {
		return
	}
	for _, c := range needs {
		c.Group, c.Bytes = g.ID, q.groupUse(g.ID).servedBytes
		q.copies = append(q.copies, c)
	}
}

// collectOrder adds the move of a replica that an operator has ordered. It reports whether nothing blocks that move. The
// group then needs no other learner.
func (q *replicaQueue) collectOrder(g *queuedGroup, observed topology.ObservedGroup, learners []topology.ObservedMember, pin topology.ReplicaPin, needs []Copy) bool {
	usable := slices.DeleteFunc(slices.Clone(learners), func(m topology.ObservedMember) bool { return !q.staysLearner(g.Group, m) })
	set := replicaSet{g.Group, observed, g.voters, g.kept, usable, int(q.state.Policy.Replicas)}
	c := Copy{Urgency: UrgencyOrder, Group: g.ID, Bytes: q.groupUse(g.ID).servedBytes, Node: pin.Node}
	c.waitFor(set.blockerOf(&q.clusterView, pin))
	i := set.learnerOn(pin.Node)
	if i < 0 {
		q.copies = append(q.copies, c)
	}
	if c.Wait != Runs {
		return false
	}
	if i >= 0 {
		if len(needs) > 0 && needs[0].Urgency == UrgencyRepair {
			// The replica that is to leave is damaged, so the learner is its repair.
			c = needs[0]
			if q.reasonToRemove(g.Group, observed, usable[i], c) != "" {
				return false
			}
		}
		q.collectLearner(g, usable[i], c)
	}
	if len(g.learners) < len(learners) && !hasDamage(observed) {
		g.reason = fmt.Sprintf("an operator moves a replica of group %d to node %d: remove the other learners", g.ID, pin.Node)
	}
	return true
}

// currentMembers returns a group with the members that it has after any pending change. The second result is true if
// its leader has reported just these. Otherwise they come from the state, so that a missing report changes no copy.
func (q *replicaQueue) currentMembers(g topology.Group) (topology.ObservedGroup, bool) {
	observed, known := q.observedGroup(g.ID)
	members := q.groupUse(g.ID).members
	if known && !observed.Joint && observed.Epoch == g.Epoch && (!q.pending[g.ID] || topology.SameMembers(members, topology.MembersOf(observed.Members))) {
		return observed, true
	}
	reported := observed.Members
	observed.ID, observed.Members = g.ID, nil
	for _, m := range members {
		member := topology.ObservedMember{Lag: -1}
		if i := slices.IndexFunc(reported, func(r topology.ObservedMember) bool { return r.Replica == m.Replica }); i >= 0 {
			member = reported[i]
		}
		member.Member = m
		observed.Members = append(observed.Members, member)
	}
	return observed, false
}

// needsOf returns a Copy for each voter that a group lacks or must replace, the most urgent first. Cancelled ones come
// last. Otherwise the learner of a drain would be taken for one of those, and be removed and added forever.
func (q *replicaQueue) needsOf(g *queuedGroup) (needs []Copy) {
	missing := int(q.state.Policy.Replicas) - len(g.kept)
	if missing <= 0 {
		return nil
	}
	var drains []Copy
	working := 0
	for _, m := range g.voters {
		if q.observedNode(m.Node).Alive && !m.Damaged {
			working++
		}
		if q.isDraining(m.Node) && !q.isRepairOverdue(m) {
			drains = append(drains, Copy{Urgency: UrgencyDrain, Wait: cancelledIf(q.state.Holds.CancelsDrain(m.Node))})
		}
	}
	cancelledLast := func(a, b Copy) int { return cmp.Compare(a.Wait, b.Wait) }
	slices.SortFunc(drains, cancelledLast)
	drains = drains[:min(len(drains), missing)]
	shortage := Copy{Urgency: UrgencyRepair, CopiesLeft: working}
	if hasLostNone := len(g.kept)+len(drains) == len(g.voters); hasLostNone && len(g.voters) >= safeReplicas {
		// An operator has raised the number of replicas.
		shortage = Copy{Urgency: UrgencyOrder, Wait: cancelledIf(q.state.Holds.CancelsMoreReplicas)}
	}
	needs = append(slices.Repeat([]Copy{shortage}, missing-len(drains)), drains...)
	slices.SortStableFunc(needs, cancelledLast)
	return needs
}

// safeReplicas is the number of voters with which a group survives the loss of a node.
const safeReplicas = 3

func cancelledIf(isCancelled bool) Wait {
	if isCancelled {
		return WaitsForCancellation
	}
	return Runs
}

// reasonToRemove says why a learner must not serve as the copy c. It returns "" if the learner may.
func (q *replicaQueue) reasonToRemove(g topology.Group, observed topology.ObservedGroup, m topology.ObservedMember, c Copy) string {
	isCancelled := c.Wait == WaitsForCancellation || (c.Urgency == UrgencyBalancing && q.state.Holds.Cancellation.IsOn())
	switch {
	case !q.staysLearner(g, m):
		return fmt.Sprintf("the learner of group %d on node %d is lost or makes no progress: remove it", g.ID, m.Node)
	case isCaughtUp(m):
	case isCancelled:
		return fmt.Sprintf("an operator has cancelled the copy of group %d to node %d: remove the learner", g.ID, m.Node)
	case c.Urgency == UrgencyRepair && q.isFull(m.Node) && len(q.candidatesWithRoom(g.ID, observed.Members)) > 0:
		return fmt.Sprintf("the repair of group %d cannot wait for the full disk of node %d: remove the learner", g.ID, m.Node)
	}
	return ""
}

// collectLearner adds a learner to the queue, as the copy c.
func (q *replicaQueue) collectLearner(g *queuedGroup, m topology.ObservedMember, c Copy) {
	g.learners = append(g.learners, m)
	c.Group, c.Bytes, c.Replica, c.Node = g.ID, q.groupUse(g.ID).servedBytes, m.Replica, m.Node
	c.Started, c.Ending, c.CatchingUp = true, isCaughtUp(m), m.CatchingUp
	c.Held = q.state.Holds.HasReplica(raft.ReplicaKey{Group: g.ID, Replica: m.Replica})
	c.Wait = Runs
	if c.Urgency != UrgencyRepair && !c.Ending {
		// The layout sets the learner's whole size aside, and the disk's free space also lacks what it has written.
		q.room.ofLearners[m.Node] += c.Bytes + m.WrittenBytes
	}
	q.copies = append(q.copies, c)
}

// admit lets a replica be copied if the copies before it have left enough resources, and otherwise notes why it waits.
func (q *replicaQueue) admit(c *Copy) {
	g := q.byGroup[c.Group]
	switch {
	case !q.hasMajority(g):
		c.waitFor(blocker{wait: WaitsForMajority, group: g.ID})
	case !c.Started:
		q.place(g, c)
	case !q.observedNode(c.Node).Alive:
		g.learnerBlocker = blocker{wait: WaitsForNode, node: c.Node}
		c.waitFor(g.learnerBlocker)
	case q.isFull(c.Node):
		g.learnerBlocker = blocker{wait: WaitsForDisk, node: c.Node}
		c.waitFor(g.learnerBlocker)
	case !c.CatchingUp:
		c.waitFor(q.limitFor(c, c.Node))
	}
	if c.Wait == Runs {
		q.takeSlots(c)
	}
}

func (q *replicaQueue) hasMajority(g *queuedGroup) bool {
	alive := 0
	for _, m := range g.voters {
		if q.observedNode(m.Node).Alive {
			alive++
		}
	}
	return 2*alive > len(g.voters)
}

// limitFor returns the limit that keeps the copy of a replica from going to a node now.
func (q *replicaQueue) limitFor(c *Copy, to raft.NodeID) blocker {
	return cmp.Or(q.limitAtSender(c), q.limitAtReceiver(c, to))
}

// limitAtSender returns the limit that keeps the copy of a replica from going to any node.
func (q *replicaQueue) limitAtSender(c *Copy) blocker {
	if c.Urgency == UrgencyRepair {
		return blocker{}
	}
	return cmp.Or(q.slots.repairAt(q.leaderOf(c.Group)), q.slots.clusterLimit())
}

func (q *replicaQueue) limitAtReceiver(c *Copy, to raft.NodeID) blocker {
	switch {
	case c.Urgency != UrgencyRepair && q.slots.forRepairs[to]:
		return blocker{wait: WaitsForRepair, node: to}
	case q.slots.incoming[to] >= incomingMax:
		return blocker{wait: WaitsForNodeLimit, node: to}
	}
	return blocker{}
}

func (q *replicaQueue) takeSlots(c *Copy) {
	q.slots.running++
	q.slots.incoming[c.Node]++
	// The repair of a group without a whole replica may never succeed, so it must not stop all other work.
	if c.Urgency == UrgencyRepair && !q.lacksIntact(c.Group) {
		q.slots.forRepairs[q.leaderOf(c.Group)] = true
		q.slots.forRepairs[c.Node] = true
	}
}

// place gives a group a learner for the copy c, or notes why that waits.
func (q *replicaQueue) place(g *queuedGroup, c *Copy) {
	limit := limitOfMembers(q.state, g.ID, len(g.voters)+len(g.learners))
	if limit.wait == WaitsForChange {
		limit = cmp.Or(g.learnerBlocker, limit)
	}
	if c.waitFor(cmp.Or(limit, q.limitAtSender(c))); c.Wait != Runs {
		return
	}
	to := c.Node
	if to == 0 {
		to = q.bestTarget(g, c)
	}
	switch {
	case to == 0:
		c.waitFor(q.lackOfTargets(g, c))
	case !q.hasRoom(to, g.ID):
		c.waitFor(blocker{wait: WaitsForDisk, node: to})
	default:
		c.waitFor(q.limitAtReceiver(c, to))
	}
	if c.Wait != Runs {
		return
	}
	g.reason = fmt.Sprintf("group %d%s has %d of %d healthy replicas: add learners", g.ID, q.sizeText(g.ID), len(g.kept), q.state.Policy.Replicas)
	if c.Node != 0 {
		g.reason = fmt.Sprintf("an operator moves a replica of group %d%s to node %d", g.ID, q.sizeText(g.ID), to)
	}
	c.Node = to
	q.addLearner(g.ID, to)
	g.learners = append(g.learners, topology.ObservedMember{Member: shardmap.Member{Node: to, Learner: true}})
}

// bestTarget chooses the node for a replica that a group lacks, or returns 0 if there is none. A repair takes any node
// that is free. Other copies wait for the best node, because a replica on a worse one would have to move again.
func (q *replicaQueue) bestTarget(g *queuedGroup, c *Copy) raft.NodeID {
	candidates := q.targetsFor(g)
	if len(candidates) == 0 {
		return 0
	}
	isBusy := func(s CandidateNode) bool { return q.limitAtReceiver(c, s.ID).wait != Runs }
	if c.Urgency == UrgencyRepair && slices.ContainsFunc(candidates, func(s CandidateNode) bool { return !isBusy(s) }) {
		candidates = slices.DeleteFunc(candidates, isBusy)
	}
	return q.pickTargets(candidates, q.candidatesOf(slices.Concat(g.kept, g.learners)), 1, isBusy)[0].ID
}

// targetsFor returns the nodes that could take a new replica of a group.
func (q *replicaQueue) targetsFor(g *queuedGroup) []CandidateNode {
	candidates := q.candidatesWithRoom(g.ID, slices.Concat(g.voters, g.learners))
	// A node whose learner is being removed can get a new one only afterwards.
	return q.trustedCandidates(slices.DeleteFunc(candidates, func(s CandidateNode) bool { return g.Group.HasMember(s.ID) }), 1)
}

// lackOfTargets says why no node can take a replica. If a repair lacks only the room that less urgent copies have
// taken, these are ended.
func (q *replicaQueue) lackOfTargets(g *queuedGroup, c *Copy) blocker {
	var shortfalls []shortfall
	for _, s := range q.liveCandidates {
		isOnNode := func(m topology.ObservedMember) bool { return m.Node == s.ID }
		if g.Group.HasMember(s.ID) || slices.ContainsFunc(g.learners, isOnNode) || !q.hasReported(s.ID) {
			continue
		}
		shortfalls = append(shortfalls, shortfall{s.ID, q.bytesOf(g.ID) - q.nodeUse(s.ID).roomNow()})
	}
	if len(shortfalls) == 0 {
		for _, m := range q.state.Maintenances {
			if !g.Group.HasMember(m.Node) && q.keepsReplicas(m.Node) {
				return blocker{wait: WaitsForMaintenance, node: m.Node}
			}
		}
		return blocker{wait: WaitsForNode}
	}
	lack := blocker{wait: WaitsForDisk}
	if c.Urgency == UrgencyRepair {
		lack.node = q.room.claim(shortfalls)
	}
	if lack.node != 0 {
		q.slots.forRepairs[lack.node] = true
	}
	return lack
}

// planChanges plans the changes of learners, those of the most urgent groups first. A copy whose change must wait keeps
// its resources, so that nothing less urgent starts in the meantime.
func (q *replicaQueue) planChanges() {
	for _, c := range q.copies {
		if c.Kind == ReplicaCopy && c.Started && !c.Ending && c.Urgency != UrgencyRepair && q.room.evictsLearners[c.Node] {
			g := q.byGroup[c.Group]
			g.learners = slices.DeleteFunc(g.learners, func(m topology.ObservedMember) bool { return m.Replica == c.Replica })
			g.reason = fmt.Sprintf("a repair needs the room on node %d: remove the learner of group %d", c.Node, g.ID)
		}
	}
	changed := make(map[raft.GroupID]bool)
	change := func(g *queuedGroup) {
		if g != nil && g.reason != "" && g.mayChange && !changed[g.ID] && q.pendingChanges < changesMax {
			changed[g.ID] = true
			q.addLearners(g.Group, g.voters, g.learners, nil, "%s", g.reason)
		}
	}
	for i := range q.copies {
		if c := &q.copies[i]; c.Kind == ReplicaCopy && !c.Started && c.Wait == Runs {
			if change(q.byGroup[c.Group]); !changed[c.Group] {
				c.waitFor(blocker{wait: WaitsForChange, group: c.Group})
			}
		}
	}
	for _, g := range q.state.DataGroups() {
		change(q.byGroup[g.ID])
	}
}

// admitsBalancing reports whether a replica of a group may now be copied to a node for the sake of balancing. If so, it
// adds the copy to the queue, and the caller must add the learner.
func (q *copyQueue) admitsBalancing(group raft.GroupID, to raft.NodeID) bool {
	c := Copy{Urgency: UrgencyBalancing, Group: group, Bytes: q.groupUse(group).servedBytes, Node: to}
	if q.isHeldBack() || q.pending[group] || q.pendingChanges >= changesMax || q.replicas.limitFor(&c, to).wait != Runs {
		return false
	}
	q.replicas.takeSlots(&c)
	q.copies = append(q.copies, c)
	return true
}
