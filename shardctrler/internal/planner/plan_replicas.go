package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides on which nodes the replicas of each group are. A group changes its members in two steps: it
// adds learners, and when they have caught up, one joint step makes them voters and removes others. Each plan
// starts from what is observed, so a lost step is simply planned again.

const (
	// changesMax limits the pending membership changes.
	changesMax = 16
	// incomingMax limits the replicas that one node receives at a time.
	incomingMax = 2
	// preferencesMax limits the preferred leaders that one plan changes.
	preferencesMax = 64
)

// stableGroup is a group that needs no change, so one of its replicas may move to an emptier node.
type stableGroup struct {
	group  topology.Group
	voters []topology.ObservedMember
	leader raft.NodeID
}

// planReplicas gives each group the replicas that it should have. It leaves it to the queue to add the learners of data
// groups.
func (p *planner) planReplicas() {
	// All swaps count before any is judged. Otherwise the node of a new learner could look too full to the plan that
	// follows, which would remove the learner and add it again forever.
	for _, g := range p.state.DataGroups() {
		p.expectSwap(g)
	}
	for _, g := range p.state.Groups {
		p.planGroupReplicas(g)
	}
	if len(p.groupsWithoutRoom) > 0 {
		p.warn("groups %s lack replicas, because a disk would be more than %.0f %% full: add nodes, enlarge disks or delete data",
			phrase.IDs(p.groupsWithoutRoom), 100*fillMax)
	}
}

// balanceReplicas evens out the zones and the disks.
func (p *planner) balanceReplicas() {
	if p.allReported {
		// Uneven zones are a danger, so this step runs even while balancing is off.
		p.evenOutZones()
		p.fillLeaderZone()
	}
	if p.mayBalanceData() {
		p.spreadReplicas()
	}
}

// expectSwap finds the voter that a pending learner will replace, and counts it in the layout as having left its node.
// Otherwise the node would still look too full, and another group would move a replica away from it too. The same goes for
// surplus voters, and for learners that replace nobody.
func (p *planner) expectSwap(g topology.Group) {
	var incoming, kept []topology.ObservedMember
	for _, m := range p.groupUse(g.ID).members {
		if m.Learner {
			incoming = append(incoming, topology.ObservedMember{Member: m})
		} else if p.keepsReplicas(m.Node) {
			kept = append(kept, topology.ObservedMember{Member: m})
		}
	}
	size := int(p.state.Policy.Replicas)
	if len(kept) < size {
		return
	}
	// Without its newest voters, a group is where it was before the number of replicas rose.
	outgoing := kept[size:]
	dropsLearner := len(incoming) > 0 && isAbandoned(p.state.Placement(g.ID), incoming[0])
	if dropsLearner {
		// That change keeps all voters, and a maintenance can hold it up for hours.
		outgoing = nil
	}
	switch {
	case len(incoming) == 0:
	case len(outgoing) > 0 || dropsLearner:
		for _, m := range incoming {
			p.release(g.ID, m.Node)
		}
	default:
		voter, _ := p.voterToReplace(g.ID, incoming[0], kept)
		outgoing = []topology.ObservedMember{voter}
	}
	for _, m := range outgoing {
		p.release(g.ID, m.Node)
		p.expectedToLeave[g.ID] = append(p.expectedToLeave[g.ID], m.Node)
	}
}

// missingReplicas returns how many more healthy replicas a group should have, counting learners.
func (view *clusterView) missingReplicas(g topology.Group) int {
	want := int(view.state.Policy.Replicas)
	if g.ID == raft.ConfigGroup {
		want = len(g.Members)
	}
	for _, m := range g.Members {
		if view.keepsReplicas(m.Node) {
			want--
		}
	}
	return max(0, want)
}

// keepsReplicas reports whether a node keeps the replicas that it has.
func (view *clusterView) keepsReplicas(id raft.NodeID) bool {
	n, ok := view.state.Node(id)
	switch {
	case !ok || n.State == shardmap.NodeRemoved || n.Drain || view.unfit[id]:
		return false
	case view.state.Maintenances.Has(id):
	case n.State == shardmap.NodeDown:
		return view.observedNode(id).Silent < allowedSilence(view, n)
	}
	return true
}

// planGroupReplicas plans the next membership change of a group, if it needs one. In order of precedence, it follows an
// operator's order, replaces missing voters, removes surplus voters, swaps a learner for a voter, and drops unneeded
// members. A healthy data group that needs none of these becomes a candidate for balancing.
func (p *planner) planGroupReplicas(g topology.Group) {
	observed, known := p.observedGroup(g.ID)
	if !known || observed.Joint || observed.Epoch != g.Epoch || p.pending[g.ID] || !g.Born {
		return
	}
	for _, node := range p.expectedToLeave[g.ID] {
		// The following steps decide anew which replica leaves.
		p.undoRelease(g.ID, node)
	}
	voters, learners := splitMembers(observed.Members)
	kept := slices.DeleteFunc(slices.Clone(voters), func(m topology.ObservedMember) bool { return !p.keepsVoter(observed, m) })
	usable := slices.DeleteFunc(slices.Clone(learners), func(m topology.ObservedMember) bool { return !p.staysLearner(g, m) })
	size := p.wantedSize(g, voters)
	if len(voters) == 0 || size == 0 {
		// No healthy voter is left, so an operator must recover the group.
		return
	}
	set := replicaSet{g, observed, voters, kept, usable, size}
	switch missingVoters := size - len(kept); {
	case p.followPlacement(set):
	case missingVoters > 0 && learnersThatFit(p.state, len(voters)) == 0:
		p.noteRepair(g.ID)
		p.replaceVoters(g, observed, votersThatStay(&p.clusterView, voters, kept, nil /* promoted */, missingVoters), nil, "the group needs room for a learner")
	case missingVoters > 0 && p.isBeingEmptied(g, observed):
	case missingVoters > 0:
		if isQueuedRepair(&p.clusterView, g, voters, kept) {
			// If the group has more learners than it needs, it keeps those that are ready.
			slices.SortStableFunc(usable, func(a, b topology.ObservedMember) int { return falseFirst(!p.mayVote(a), !p.mayVote(b)) })
		}
		p.planRepair(g, observed, voters, kept, usable[:min(len(usable), missingVoters)], size)
	case missingVoters < 0 && g.ID != raft.ConfigGroup:
		p.shrink(g, observed, kept, size, fmt.Sprintf("groups should have %d replicas", size))
	case len(usable) > 0 && g.ID != raft.ConfigGroup:
		p.swap(g, observed, kept, usable[0])
	case len(usable) > 0 && len(kept) == size && p.evensZones(usable[0], kept):
		p.swapConfig(g, observed, kept, usable[0])
	case len(kept) < len(voters) && g.ID == raft.ConfigGroup && p.shrinkConfigForZones(g, observed, kept):
	case len(kept) < len(voters) || len(learners) > 0:
		p.noteRepair(g.ID)
		p.replaceVoters(g, observed, kept, nil, "replicas on drained or lost nodes and unneeded learners leave")
	case hasDamage(observed): // Balancing waits for the repair.
	case g.ID == raft.ConfigGroup:
		p.evenOutConfigZones(g, observed, voters)
	case !g.Leaving && learnersThatFit(p.state, len(voters)) > 0:
		p.stableGroups = append(p.stableGroups, stableGroup{g, voters, observed.Leader})
	}
}

// staysLearner reports whether a learner may yet become a voter. A copy can take hours, so a learner on a silent
// node is kept until it has stalled.
func (view *clusterView) staysLearner(g topology.Group, m topology.ObservedMember) bool {
	switch {
	case m.Stalled || view.isRepairOverdue(m) || isGone(g, m.Replica):
		return false
	case view.state.Maintenances.Has(m.Node):
		// It could not become a voter for hours, and would keep a repair from using another node.
		return false
	case view.isLive(m.Node):
		return true
	}
	// A learner that has caught up is never marked as stalled. It is given up when its node has been silent for
	// StalledAfter.
	canStall := !isCaughtUp(m) || view.observedNode(m.Node).Silent < topology.StalledAfter
	return g.ID != raft.ConfigGroup && view.keepsReplicas(m.Node) && canStall
}

// isBeingEmptied reports whether a group is being removed, and its shards are leaving with all their copies intact. A drain
// then needs no new replica of it.
func (p *planner) isBeingEmptied(g topology.Group, observed topology.ObservedGroup) bool {
	voters, learners := splitMembers(observed.Members)
	isWhole := len(voters) >= int(p.state.Policy.Replicas) && !p.hasLostVoter(voters) && !hasDamage(observed)
	return g.Leaving && p.losesShards[g.ID] && isWhole && len(learners) == 0
}

// hasLostVoter reports whether one of the voters is on a node that is lost.
func (view *clusterView) hasLostVoter(voters []topology.ObservedMember) bool {
	return slices.ContainsFunc(voters, func(m topology.ObservedMember) bool { return !view.keepsReplicas(m.Node) && !view.isDraining(m.Node) })
}

// isQueuedRepair reports whether the queue copies the replicas of a group, and one of its voters is lost or must be
// replaced because of damage.
func isQueuedRepair(view *clusterView, g topology.Group, voters, kept []topology.ObservedMember) bool {
	isOverdue := func(m topology.ObservedMember) bool { return view.isRepairOverdue(m) && !slices.Contains(kept, m) }
	return g.ID != raft.ConfigGroup && (view.hasLostVoter(voters) || slices.ContainsFunc(voters, isOverdue))
}

// shrink removes a group's surplus voters. It picks voters that are unexpectedly absent first, then damaged ones, then
// those in the most crowded zone, those that are not pinned, those in maintenance, and those on probation. Among equals it
// keeps the preferred leader, or the current leader if the preferred one cannot lead, and picks the voters on the fullest nodes,
// and then the newest.
func (p *planner) shrink(g topology.Group, observed topology.ObservedGroup, kept []topology.ObservedMember, size int, reason string) {
	p.noteRepair(g.ID)
	if p.pendingChanges >= changesMax {
		return
	}
	leader := observed.Leader
	if _, canLead := p.successor(slices.DeleteFunc(slices.Clone(kept), func(m topology.ObservedMember) bool { return m.Node != g.Preferred })); canLead {
		leader = g.Preferred
	}
	placement := p.state.Placement(g.ID)
	inMaintenance := p.state.Maintenances.Has
	isAbsent := func(id raft.NodeID) bool { return !p.isLive(id) && !inMaintenance(id) }
	// A node that has just returned is absent until the state records that.
	isSilent := func(id raft.NodeID) bool { return isAbsent(id) && !p.observedNode(id).Alive }
	for len(kept) > size {
		outgoing := slices.MaxFunc(kept, func(a, b topology.ObservedMember) int {
			return cmp.Or(falseFirst(isSilent(a.Node), isSilent(b.Node)), falseFirst(isAbsent(a.Node), isAbsent(b.Node)), falseFirst(a.Damaged, b.Damaged),
				cmp.Compare(p.crowdingOf(a, kept), p.crowdingOf(b, kept)), falseFirst(!isPinned(placement, a.Node), !isPinned(placement, b.Node)),
				falseFirst(inMaintenance(a.Node), inMaintenance(b.Node)), falseFirst(!p.isTrusted(a.Node), !p.isTrusted(b.Node)),
				falseFirst(a.Node != leader, b.Node != leader), p.compareFullness(a.Node, b.Node), cmp.Compare(a.Replica, b.Replica))
		})
		p.release(g.ID, outgoing.Node)
		kept = withoutMember(kept, outgoing)
	}
	p.replaceVoters(g, observed, kept, nil, reason)
}

// wantedSize returns how many voters a group should have.
func (view *clusterView) wantedSize(g topology.Group, voters []topology.ObservedMember) int {
	if g.ID != raft.ConfigGroup {
		return int(view.state.Policy.Replicas)
	}
	candidates := view.trustedCandidates(view.liveCandidates, ConfigReplicasMin)
	if size := nextConfigSize(len(voters), len(candidates)); size > 0 && !view.weakensZones(len(voters), size) {
		return size
	}
	// The config group shrinks here only if an operator drains or removes nodes, and no other nodes can take their
	// replicas. (evenOutConfigZones may also shrink it, so that it survives the loss of a zone.) A node that is merely
	// down may come back with its log.
	keptVoters, freeNodes := 0, countFreeLater(view.state.Maintenances, view, voters)
	for _, m := range voters {
		if n, ok := view.state.Node(m.Node); ok && n.State != shardmap.NodeRemoved && !n.Drain {
			keptVoters++
		}
	}
	for _, s := range view.liveCandidates {
		if !slices.ContainsFunc(voters, func(m topology.ObservedMember) bool { return m.Node == s.ID }) {
			freeNodes++
		}
	}
	if keptVoters+freeNodes >= len(voters) {
		return len(voters)
	}
	size := max(keptVoters, 1)
	if keptVoters+countFreeWhenBack(view, voters) >= ConfigReplicasMin && len(voters) >= ConfigReplicasMin {
		// The restart of a free node must not leave the group unable to survive a failure.
		size = max(size, ConfigReplicasMin)
	}
	for _, s := range configSizes {
		if s <= keptVoters+freeNodes {
			size = max(size, s)
		}
	}
	return size
}

// countFreeWhenBack counts the nodes that could join these voters, including those that are away but not given up.
func countFreeWhenBack(view *clusterView, voters []topology.ObservedMember) (n int) {
	for _, node := range view.state.Nodes {
		if view.keepsReplicas(node.ID) && !slices.ContainsFunc(voters, func(m topology.ObservedMember) bool { return m.Node == node.ID }) {
			n++
		}
	}
	return n
}

// addLearners plans a membership with the given voters and learners, plus a new learner on each picked candidate.
func (p *planner) addLearners(g topology.Group, voters, learners []topology.ObservedMember, picked []CandidateNode, format string, args ...any) {
	if p.pendingChanges >= changesMax {
		return
	}
	members := append(topology.MembersOf(voters), topology.MembersOf(learners)...)
	for _, s := range picked {
		members = append(members, shardmap.Member{Node: s.ID, Learner: true})
		p.addLearner(g.ID, s.ID)
	}
	p.pendingChanges++
	p.add(topology.ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}, format, args...)
}

// replaceVoters gives a group its new voters: those that stay and the promoted learners. A learner among those that
// stay remains a learner. If the leader does not stay, it transfers leadership first, if possible.
func (p *planner) replaceVoters(g topology.Group, observed topology.ObservedGroup, staying, promoted []topology.ObservedMember, reason string) {
	if p.pendingChanges >= changesMax || len(staying)+len(promoted) == 0 {
		return
	}
	if p.risksData(observed, slices.Concat(staying, promoted)) {
		p.warn("group %d keeps all its replicas for now, because none of those that would remain is known to be whole", g.ID)
		return
	}
	members := topology.MembersOf(staying)
	for _, m := range topology.MembersOf(promoted) {
		m.Learner = false
		members = append(members, m)
	}
	if !allowsChange((topology.QuorumCheck{State: p.state, Observed: p.observed}), g, members) {
		return
	}
	stays := func(node raft.NodeID) bool {
		isOnNode := func(m topology.ObservedMember) bool { return m.Node == node }
		return slices.ContainsFunc(staying, isOnNode) || slices.ContainsFunc(promoted, isOnNode)
	}
	if observed.Leader != 0 && !stays(observed.Leader) && !observed.Hold {
		if to, ok := p.successor(staying); ok {
			p.add(topology.TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d leads, but its replica will be removed", observed.Leader)
			return
		}
	}
	stayingVoters, _ := splitMembers(staying)
	if voters := append(stayingVoters, promoted...); countPresent(&p.clusterView, g, voters) <= len(voters)/2 {
		// The new membership would have no majority.
		return
	}
	p.pendingChanges++
	p.add(topology.ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: topology.SortedMembers(members)},
		"%s: the members of group %d become %s", reason, g.ID, topology.MembersText(topology.SortedMembers(members)))
}

// countPresent counts the voters that have caught up, and so can commit the change at once. A change that its new
// majority cannot commit cannot be undone.
//
// It is not enough that a node counts as alive. A node that has just failed still counts as alive for a while.
// After the config group has got a new leader, all nodes count as alive at first. A failed node can be recognised by
// its lag, however, because it lacks the latest entries. In the config group, even a lag of one entry counts, because
// that entry may be the operation that led to this change.
func countPresent(view *clusterView, g topology.Group, voters []topology.ObservedMember) (present int) {
	lagMax := int64(LearnerLagMax)
	if g.ID == raft.ConfigGroup {
		lagMax = 0
	}
	for _, m := range voters {
		if view.observedNode(m.Node).Alive && m.Lag >= 0 && m.Lag <= lagMax {
			present++
		}
	}
	return present
}

// successor returns a voter that could lead at once, if possible a fast one that is not on probation.
func (view *clusterView) successor(voters []topology.ObservedMember) (raft.NodeID, bool) {
	var candidates []raft.NodeID
	for _, m := range voters {
		if !m.Learner && !m.Damaged && m.Lag >= 0 && m.Lag <= transferLagMax && view.isLive(m.Node) && view.observedNode(m.Node).Ready {
			candidates = append(candidates, m.Node)
		}
	}
	if len(candidates) == 0 {
		return 0, false
	}
	return topology.FastestLeaders(view.state, topology.Group{}, topology.GoodNodesOrAll(candidates, view.isTrusted))[0], true
}

// candidatesWithRoom returns the nodes that have room for a replica of a group, and are not among its members.
func (view *clusterView) candidatesWithRoom(id raft.GroupID, members []topology.ObservedMember) []CandidateNode {
	return slices.DeleteFunc(slices.Clone(view.liveCandidates), func(s CandidateNode) bool {
		return !view.hasRoom(s.ID, id) || slices.ContainsFunc(members, func(m topology.ObservedMember) bool { return m.Node == s.ID })
	})
}

// pickIdleCandidates is like pickCandidates, for replicas that must be copied. If the best nodes are busy with other
// copies, it picks fewer, because a replica on a worse node would have to move again.
func (view *clusterView) pickIdleCandidates(group raft.GroupID, candidates, occupied []CandidateNode, n int) []CandidateNode {
	isBusy := view.isBusyFor(group)
	return slices.DeleteFunc(view.pickTargets(candidates, occupied, n, isBusy), isBusy)
}

// pickTargets picks the n best nodes for new replicas. Among equally good nodes it prefers those that are not busy.
func (view *clusterView) pickTargets(candidates, occupied []CandidateNode, n int, isBusy func(CandidateNode) bool) []CandidateNode {
	return view.zoning.pickCandidates(candidates, occupied, n, func(a, b CandidateNode, _ []CandidateNode) int {
		if order := view.compareFullnessWithReplica(a, b); order != 0 {
			return order
		}
		return falseFirst(isBusy(a), isBusy(b))
	})
}

// isBusyFor returns a function that reports whether a node receives too many replicas to get one of the group. The
// config group waits for no other copy.
func (view *clusterView) isBusyFor(group raft.GroupID) func(CandidateNode) bool {
	neverWaits := group == raft.ConfigGroup
	return func(s CandidateNode) bool { return !neverWaits && view.nodeUse(s.ID).incomingReplicas >= incomingMax }
}

// mayVote reports whether all these learners can become voters now.
func (view *clusterView) mayVote(learners ...topology.ObservedMember) bool {
	return !slices.ContainsFunc(learners, func(m topology.ObservedMember) bool { return !isCaughtUp(m) || m.Damaged || !view.isLive(m.Node) })
}

func isCaughtUp(m topology.ObservedMember) bool { return m.Lag >= 0 && m.Lag <= LearnerLagMax }
