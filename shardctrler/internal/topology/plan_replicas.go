package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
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
	group  Group
	voters []ObservedMember
	leader raft.NodeID
}

// replicas gives each group the replicas that it should have, and then evens out the zones and the disks.
func (p *planner) replicas() {
	for _, g := range p.state.replicaGroups() {
		if p.pending[g.ID] {
			p.expectSwap(g)
		}
	}
	for _, g := range p.state.Groups {
		p.groupReplicas(g)
	}
	if len(p.roomless) > 0 {
		p.warn("groups %s lack replicas, because a disk would be more than %.0f %% full: add nodes, enlarge disks or delete data",
			IDsText(p.roomless), 100*fillMax)
	}
	if p.informed {
		// Moving replicas between zones is a repair, so it runs even while balancing is off.
		p.rezone()
	}
	if p.balances() {
		p.spread()
	}
}

// expectSwap releases the replica that a pending learner will replace, so that no other group gives up a replica on
// the same node.
func (p *planner) expectSwap(g Group) {
	var incoming, kept []ObservedMember
	for _, m := range p.groupUse(g.ID).members {
		if m.Learner {
			incoming = append(incoming, ObservedMember{Member: m})
		} else if p.keeps(m.Node) {
			kept = append(kept, ObservedMember{Member: m})
		}
	}
	if len(incoming) > 0 && len(kept) >= int(p.state.Policy.Replicas) {
		outgoing, _ := p.voterToReplace(incoming[0], kept)
		p.release(g.ID, outgoing.Node)
	}
}

// lacks returns how many more healthy replicas a group should have, counting learners.
func (p *planner) lacks(g Group) int {
	want := int(p.state.Policy.Replicas)
	if g.ID == raft.ConfigGroup {
		want = len(g.Members)
	}
	for _, m := range g.Members {
		if p.keeps(m.Node) {
			want--
		}
	}
	return max(0, want)
}

// keeps reports whether a node keeps the replicas that it has.
func (p *planner) keeps(id raft.NodeID) bool {
	n, ok := p.state.node(id)
	switch {
	case !ok || n.State == shardmap.NodeRemoved || n.Drain || p.unfit[id]:
		return false
	case n.State == shardmap.NodeDown:
		return p.tooManyDown || p.observedNode(id).Silent < p.state.silenceAllowed(n)
	}
	return true
}

// groupReplicas plans the next step of a group, if it needs one.
func (p *planner) groupReplicas(g Group) {
	observed, known := p.group(g.ID)
	if !known || observed.Joint || observed.Epoch != g.Epoch || p.pending[g.ID] || !g.Born {
		return
	}
	voters, learners := splitMembers(observed.Members)
	kept := slices.DeleteFunc(slices.Clone(voters), func(m ObservedMember) bool { return !p.keepsVoter(observed, m) })
	usable := slices.DeleteFunc(slices.Clone(learners), func(m ObservedMember) bool { return !p.staysLearner(g, m) })
	size := p.wantedSize(g, voters)
	if len(voters) == 0 || size == 0 {
		// No healthy voter is left, so an operator must recover the group.
		return
	}
	switch need := size - len(kept); {
	case need > 0 && len(learners) == 0 && !observed.hasDamage() && p.mayBeRemovedFirst(g, voters, size):
	case need > 0:
		p.fill(g, observed, voters, kept, usable[:min(len(usable), need)], size)
	case need < 0 && g.ID != raft.ConfigGroup:
		p.shrink(g, observed, kept, size, fmt.Sprintf("groups should have %d replicas", size))
	case len(usable) > 0 && g.ID != raft.ConfigGroup:
		p.swap(g, observed, kept, usable[0])
	case len(usable) > 0 && len(kept) == size && p.evensZones(usable[0], kept):
		p.swapConfig(g, observed, kept, usable[0])
	case len(kept) < len(voters) || len(learners) > 0:
		p.repairing = true
		p.replaceVoters(g, observed, kept, nil, "replicas on drained or lost nodes and unneeded learners leave")
	case observed.hasDamage(): // Balancing waits for the repair.
	case g.ID == raft.ConfigGroup:
		p.rezoneConfig(g, observed, voters)
	case !g.Leaving:
		p.stable = append(p.stable, stableGroup{g, voters, observed.Leader})
	}
}

// staysLearner reports whether a learner may yet become a voter. A copy can take hours, so a learner on a silent
// node is kept until it has stalled.
func (p *planner) staysLearner(g Group, m ObservedMember) bool {
	switch {
	case m.Stalled || p.overdue(m) || g.gone(m.Replica):
		return false
	case p.isLive(m.Node):
		return true
	}
	// A learner that has caught up never stalls, so the silence of its node must be limited instead.
	canStall := !m.caughtUp() || p.observedNode(m.Node).Silent < StalledAfter
	return g.ID != raft.ConfigGroup && p.keeps(m.Node) && canStall
}

// mayBeRemovedFirst reports whether a group lacks replicas only because nodes are being drained, and the group
// itself may be removed before those replicas need to move.
func (p *planner) mayBeRemovedFirst(g Group, voters []ObservedMember, size int) bool {
	return g.ID != raft.ConfigGroup && !p.hasLost(voters) && len(voters) >= size && (p.regrouping || g.Leaving && p.giving[g.ID])
}

// hasLost reports whether one of the voters is on a node that is lost.
func (p *planner) hasLost(voters []ObservedMember) bool {
	return slices.ContainsFunc(voters, func(m ObservedMember) bool { return !p.keeps(m.Node) && !p.draining(m.Node) })
}

// shrink removes a group's surplus voters. It picks unresponsive voters first, then damaged ones, then those in the
// most crowded zone, then those on probation, and then those on the fullest nodes. The leader stays if possible.
func (p *planner) shrink(g Group, observed ObservedGroup, kept []ObservedMember, size int, reason string) {
	p.repairing = true
	if p.changes >= changesMax {
		return
	}
	leader := observed.Leader
	if _, canLead := p.successor(slices.DeleteFunc(slices.Clone(kept), func(m ObservedMember) bool { return m.Node != g.Preferred })); canLead {
		leader = g.Preferred
	}
	for len(kept) > size {
		outgoing := slices.MaxFunc(kept, func(a, b ObservedMember) int {
			return cmp.Or(falseFirst(!p.isLive(a.Node), !p.isLive(b.Node)), falseFirst(a.Damaged, b.Damaged),
				cmp.Compare(p.crowdingOf(a, kept), p.crowdingOf(b, kept)), falseFirst(!p.trusts(a.Node), !p.trusts(b.Node)),
				falseFirst(a.Node != leader, b.Node != leader), p.fuller(a.Node, b.Node), cmp.Compare(a.Node, b.Node))
		})
		p.release(g.ID, outgoing.Node)
		kept = without(kept, outgoing)
	}
	p.replaceVoters(g, observed, kept, nil, reason)
}

// wantedSize returns how many voters a group should have.
func (p *planner) wantedSize(g Group, voters []ObservedMember) int {
	if g.ID != raft.ConfigGroup {
		return int(p.state.Policy.Replicas)
	}
	candidates := p.trusted(p.live, ConfigReplicasMin)
	if size := nextConfigSize(len(voters), len(candidates)); size > 0 && !p.weakensZones(len(voters), size) {
		return size
	}
	// Unless it shrinks to survive the loss of a zone, the config group shrinks only if an operator drains or
	// removes nodes and no others are free. A node that is merely down may come back with its log.
	kept, free := 0, 0
	for _, m := range voters {
		if n, ok := p.state.node(m.Node); ok && n.State != shardmap.NodeRemoved && !n.Drain {
			kept++
		}
	}
	for _, s := range p.live {
		if !slices.ContainsFunc(voters, func(m ObservedMember) bool { return m.Node == s.ID }) {
			free++
		}
	}
	if kept+free >= len(voters) {
		return len(voters)
	}
	size := kept
	for _, s := range configSizes {
		if s <= kept+free {
			size = max(size, s)
		}
	}
	return size
}

// fill plans the next step for a group that has too few healthy voters. The argument kept holds the healthy voters,
// and usable holds the learners that stay, at most as many as the group needs.
func (p *planner) fill(g Group, observed ObservedGroup, voters, kept, usable []ObservedMember, size int) {
	missing := size - len(kept) - len(usable)
	takers := p.trusted(p.takers(g.ID, observed.Members), missing)
	// Balancing waits for repairs, but not for those that cannot be done.
	p.repairing = p.repairing || g.ID != raft.ConfigGroup && len(usable)+len(takers) > 0
	if missing > 0 && len(takers) == 0 && p.informed && len(p.live) >= len(observed.Members)+missing-(len(voters)-len(kept)) {
		p.roomless = append(p.roomless, g.ID)
	}
	if missing > 0 && p.changes < changesMax {
		// An urgent repair must not wait until the best node is free.
		if g.ID == raft.ConfigGroup || p.hasLost(voters) {
			takers = slices.DeleteFunc(takers, p.busy)
		}
		picked := p.pickNow(takers, p.sitesOf(append(slices.Clone(kept), usable...)), missing)
		if g.ID == raft.ConfigGroup && len(kept) == len(voters) && len(picked) < missing {
			// The config group grows by two voters at once, or not at all.
			return
		}
		if len(picked) > 0 {
			p.addLearners(g, voters, usable, picked, "group %d%s has %d of %d healthy replicas: add learners",
				g.ID, p.sizeText(g.ID), len(kept), size)
			return
		}
	}
	if len(usable) == 0 && len(observed.Members) > len(voters) {
		p.addLearners(g, voters, nil, nil, "the learners of group %d are lost or make no progress: remove them", g.ID)
		return
	}
	if len(usable) == 0 || !p.mayVote(usable...) {
		return
	}
	// While there are too few healthy voters, some unhealthy ones stay.
	unhealthy := slices.DeleteFunc(slices.Clone(voters), func(m ObservedMember) bool { return slices.Contains(kept, m) })
	slices.SortStableFunc(unhealthy, func(a, b ObservedMember) int {
		return cmp.Or(cmp.Compare(p.badness(a.Node), p.badness(b.Node)), falseFirst(a.Damaged, b.Damaged))
	})
	staying := append(slices.Clone(kept), unhealthy[:min(len(unhealthy), max(0, missing))]...)
	p.replaceVoters(g, observed, staying, usable, "the learners have caught up")
}

// badness ranks a node whose replica is leaving. A lower rank means that the replica is more useful.
func (p *planner) badness(id raft.NodeID) int {
	n, _ := p.state.node(id)
	switch n.State {
	case shardmap.NodeDraining, shardmap.NodeUp:
		return 0
	case shardmap.NodeDown:
		return 1
	}
	return 2
}

// addLearners plans a membership with the given voters and learners, plus a new learner on each picked site.
func (p *planner) addLearners(g Group, voters, learners []ObservedMember, picked []Site, format string, args ...any) {
	if p.changes >= changesMax {
		return
	}
	members := append(membersOf(voters), membersOf(learners)...)
	for _, s := range picked {
		members = append(members, shardmap.Member{Node: s.ID, Learner: true})
		p.addLearner(g.ID, s.ID)
	}
	p.changes++
	p.add(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}, format, args...)
}

// replaceVoters gives a group its new voters: those that stay and the promoted learners. If
// the leader does not stay, it transfers leadership first, if possible.
func (p *planner) replaceVoters(g Group, observed ObservedGroup, staying, promoted []ObservedMember, reason string) {
	if p.changes >= changesMax || len(staying)+len(promoted) == 0 {
		return
	}
	if p.risksData(observed, slices.Concat(staying, promoted)) {
		p.warn("group %d keeps all its replicas for now, because none of those that would remain is known to be whole", g.ID)
		return
	}
	stays := func(node raft.NodeID) bool {
		isOnNode := func(m ObservedMember) bool { return m.Node == node }
		return slices.ContainsFunc(staying, isOnNode) || slices.ContainsFunc(promoted, isOnNode)
	}
	if observed.Leader != 0 && !stays(observed.Leader) && !observed.Hold {
		if to, ok := p.successor(staying); ok {
			p.add(TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d leads, but its replica will be removed", observed.Leader)
			return
		}
	}
	members := membersOf(staying)
	for _, m := range membersOf(promoted) {
		m.Learner = false
		members = append(members, m)
	}
	if present := p.countPresent(g, append(slices.Clone(staying), promoted...)); present <= len(members)/2 {
		// The new membership would have no majority.
		return
	}
	p.changes++
	p.add(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: SortedMembers(members)}, "%s: the members of group %d become %s", reason, g.ID, membersText(SortedMembers(members)))
}

// countPresent counts the voters that have caught up, and so can commit the change at once. A change that its new
// majority cannot commit cannot be undone.
//
// It is not enough that a node counts as alive. A node that has just failed still counts as alive for a while.
// After the config group has got a new leader, all nodes count as alive at first. But a failed node lacks the
// latest entries. In the config group, those include the operation for this change.
func (p *planner) countPresent(g Group, voters []ObservedMember) (present int) {
	lagMax := int64(LearnerLagMax)
	if g.ID == raft.ConfigGroup {
		lagMax = 0
	}
	for _, m := range voters {
		if p.observedNode(m.Node).Alive && m.Lag >= 0 && m.Lag <= lagMax {
			present++
		}
	}
	return present
}

// successor returns a voter that could lead at once, if possible one that is not on probation.
func (p *planner) successor(voters []ObservedMember) (raft.NodeID, bool) {
	var candidates []raft.NodeID
	for _, m := range voters {
		if !m.Learner && !m.Damaged && m.Lag >= 0 && m.Lag <= transferLagMax && p.isLive(m.Node) && p.observedNode(m.Node).Ready {
			candidates = append(candidates, m.Node)
		}
	}
	if len(candidates) == 0 {
		return 0, false
	}
	return preferring(candidates, p.trusts)[0], true
}

// takers returns the nodes that have room for a replica of a group, and are not among its members.
func (p *planner) takers(id raft.GroupID, members []ObservedMember) []Site {
	return slices.DeleteFunc(slices.Clone(p.live), func(s Site) bool {
		return !p.hasRoom(s.ID, id) || slices.ContainsFunc(members, func(m ObservedMember) bool { return m.Node == s.ID })
	})
}

// pickNow is like pickSites, for replicas that must be copied. If the best nodes are busy with other copies, it
// picks fewer, because a replica on a worse node would have to move again.
func (p *planner) pickNow(takers, occupied []Site, n int) []Site {
	picked := p.zoning.pickSites(takers, occupied, n, func(a, b Site, _ []Site) int {
		return cmp.Or(p.emptier(a, b), falseFirst(p.busy(a), p.busy(b)))
	})
	return slices.DeleteFunc(picked, p.busy)
}

// busy reports whether a node is already receiving incomingMax replicas.
func (p *planner) busy(s Site) bool { return p.nodeUse(s.ID).incoming >= incomingMax }

// mayVote reports whether all these learners can become voters now.
func (p *planner) mayVote(learners ...ObservedMember) bool {
	return !slices.ContainsFunc(learners, func(m ObservedMember) bool { return !m.caughtUp() || m.Damaged || !p.isLive(m.Node) })
}

func (m ObservedMember) caughtUp() bool { return m.Lag >= 0 && m.Lag <= LearnerLagMax }
