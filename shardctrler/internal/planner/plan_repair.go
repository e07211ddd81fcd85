package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file replaces the voters that a group loses, because their nodes are lost or drained.

// planRepair plans the next step for a group that has too few healthy voters. The argument kept holds the healthy
// voters. The argument usable holds the learners that may become voters, at most as many as the group needs. The group
// should have size voters.
func (p *planner) planRepair(g topology.Group, observed topology.ObservedGroup, voters, kept, usable []topology.ObservedMember, size int) {
	missing := size - len(kept) - len(usable)
	// The other missing replicas follow in later rounds.
	addable := min(missing, learnersThatFit(p.state, len(voters)+len(usable)))
	candidates := p.trustedCandidates(p.candidatesWithRoom(g.ID, observed.Members), addable)
	// Balancing waits for repairs, but not for those that cannot be done.
	if g.ID != raft.ConfigGroup && len(usable)+len(candidates) > 0 {
		p.noteRepair(g.ID)
	}
	if missing > 0 && len(candidates) == 0 && p.allReported && len(p.liveCandidates) >= len(observed.Members)+missing-(len(voters)-len(kept)) {
		p.groupsWithoutRoom = append(p.groupsWithoutRoom, g.ID)
	}
	// The queue adds the learners of the other groups.
	if g.ID == raft.ConfigGroup && addable > 0 && p.pendingChanges < changesMax {
		picked := p.pickIdleCandidates(g.ID, candidates, p.candidatesOf(append(slices.Clone(kept), usable...)), addable)
		if len(kept) == len(voters) && len(picked) < addable {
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
	// Learners usually become voters together. But they do not wait for a held one, except as below, and a repair waits
	// for no other learner at all. Those that are not ready stay learners.
	var later []topology.ObservedMember
	isRepair := isQueuedRepair(&p.clusterView, g, voters, kept)
	for _, m := range usable {
		isHeld := !isCaughtUp(m) && p.state.Holds.HasReplica(raft.ReplicaKey{Group: g.ID, Replica: m.Replica})
		if isHeld || (isRepair && !p.mayVote(m)) {
			later = append(later, m)
			usable = withoutMember(usable, m)
			missing++
		}
	}
	if len(usable) == 0 || !p.mayVote(usable...) {
		return
	}
	staying := votersThatStay(&p.clusterView, voters, kept, usable, missing)
	// A fourth voter can give its zone half of the votes, so it waits for a fifth that is in the queue.
	grown, expectsMore := slices.Concat(staying, usable), len(later) > 0 || (addable > 0 && len(candidates) > 0)
	weakensZone := len(grown) > len(voters) && !p.hasWeakZone(voters) && p.hasWeakZone(grown)
	switch mustWait := g.ID != raft.ConfigGroup && !isRepair && expectsMore && weakensZone; {
	case !mustWait:
		p.replaceVoters(g, observed, slices.Concat(staying, later), usable, "the learners have caught up")
	case p.state.Holds.CancelsMoreReplicas && len(kept) == len(voters):
		p.addLearners(g, voters, nil, nil, "an operator has cancelled the further replicas of group %d: remove the learners", g.ID)
	}
}

// votersThatStay returns the healthy voters, and as many of the others as there are missing. Among equals, those stay whose
// zones have the fewest other voters, counting the learners that are promoted.
func votersThatStay(view *clusterView, voters, kept, promoted []topology.ObservedMember, missing int) []topology.ObservedMember {
	staying := slices.Clone(kept)
	unhealthy := slices.DeleteFunc(slices.Clone(voters), func(m topology.ObservedMember) bool { return slices.Contains(kept, m) })
	for range min(len(unhealthy), missing) {
		others := slices.Concat(staying, promoted)
		best := slices.MinFunc(unhealthy, func(a, b topology.ObservedMember) int {
			return cmp.Or(cmp.Compare(unavailability(view.state, a.Node), unavailability(view.state, b.Node)), falseFirst(a.Damaged, b.Damaged),
				cmp.Compare(view.crowdingOf(a, others), view.crowdingOf(b, others)))
		})
		staying, unhealthy = append(staying, best), withoutMember(unhealthy, best)
	}
	return staying
}

// unavailability ranks a node whose replica is leaving: 0 if the node runs, 1 if it is down, and 2 if it was removed.
// If some such replicas must stay, those with the lowest rank do.
func unavailability(s *topology.State, id raft.NodeID) int {
	n, _ := s.Node(id)
	switch n.State {
	case shardmap.NodeDraining, shardmap.NodeUp:
		return 0
	case shardmap.NodeDown:
		return 1
	}
	return 2
}
