package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file keeps the replicas of each group spread over the zones.

// evenOutZones moves a replica to another zone if that is less crowded. A zone is crowded if it has many replicas of
// the group. While some nodes with data have no zone, a replica moves only if that also evens out the disks, or if the
// loss of a zone would certainly stop the group. The second reason is ignored while zoning.repairsWait is true.
func (p *planner) evenOutZones() {
	if p.repairing || p.regrouping {
		return
	}
	nodesByZone := countByZone(p.liveCandidates)
	for _, stable := range p.stableGroups {
		if p.pendingChanges >= changesMax {
			return
		}
		if p.losesShards[stable.group.ID] || !p.hasUnevenZones(stable.voters, nodesByZone) {
			continue
		}
		from, to, ok := p.findZoneMove(stable)
		urgent := !p.zoning.repairsWait && p.hasWeakZone(stable.voters)
		isWorthwhile := ok && (!p.zoning.incomplete || urgent || makesMoreEven(p.nodeUse(from.ID), p.nodeUse(to.ID), p.groupUse(stable.group.ID).replicaWeight))
		if isWorthwhile && p.queue.admitsBalancing(stable.group.ID, to.ID) {
			p.release(stable.group.ID, from.ID)
			p.addLearnerInZone(stable, from, to)
		}
	}
}

// hasWeakZone reports whether a named zone has at least half of the voters, so that its loss would stop the group.
func (view *clusterView) hasWeakZone(voters []topology.ObservedMember) bool {
	for zone, n := range countByZone(view.candidatesOf(voters)) {
		if zone != "" && 2*n >= len(voters) {
			return true
		}
	}
	return false
}

// hasUnevenZones reports whether some voter could move to a zone that has fewer other replicas of its group.
func (view *clusterView) hasUnevenZones(voters []topology.ObservedMember, nodesByZone map[string]int) bool {
	for _, m := range voters {
		if view.crowdingOf(m, voters) <= 0 {
			continue
		}
		for zone := range nodesByZone {
			if view.zoneGain(voters, m.Node, zone) > leaderZoneBonus {
				return true
			}
		}
	}
	return false
}

// keepsZonesEven reports whether a replica could move from a node into a zone without making the zones of its
// group less even. The last replica in the leader-zone may leave it only if its disk is too full.
func (view *clusterView) keepsZonesEven(voters []topology.ObservedMember, from raft.NodeID, zone string) bool {
	gain := view.zoneGain(voters, from, zone)
	return gain >= 0 || (gain == -leaderZoneBonus && view.nodeUse(from).isOverfull())
}

func (p *planner) addLearnerInZone(stable stableGroup, from, to CandidateNode) {
	reason := fmt.Sprintf("zone %q has at least two more replicas of group %d than zone %q: move one", from.Zone, stable.group.ID, to.Zone)
	if p.zoneGain(stable.voters, from.ID, to.Zone) == leaderZoneBonus {
		reason = fmt.Sprintf("group %d has no replica in the leader-zone %q: move one there", stable.group.ID, to.Zone)
	} else if p.zoning.isUnknown(from.Zone) {
		reason = fmt.Sprintf("node %d has no zone: move its replica of group %d to zone %q", from.ID, stable.group.ID, to.Zone)
	}
	p.addLearners(stable.group, stable.voters, nil, []CandidateNode{to}, "%s", reason)
}

// evenOutConfigZones is like evenOutZones, for the config group. That group is small and all others depend on it, so it
// does not wait until the other groups are repaired.
func (p *planner) evenOutConfigZones(g topology.Group, observed topology.ObservedGroup, voters []topology.ObservedMember) {
	stable := stableGroup{g, voters, observed.Leader}
	if from, to, ok := p.findZoneMove(stable); ok && (!p.zoning.incomplete || p.zoning.avoided) {
		p.addLearnerInZone(stable, from, to)
	} else {
		p.shrinkConfigForZones(g, observed, voters)
	}
}

// shrinkConfigForZones keeps only the fewest of these voters of the config group, if only then it survives the loss of any
// zone. It reports whether that is so.
func (p *planner) shrinkConfigForZones(g topology.Group, observed topology.ObservedGroup, voters []topology.ObservedMember) bool {
	isUrgent := p.zoning.incomplete && !p.zoning.repairsWait && p.hasWeakZone(voters)
	mayShrink := !p.zoning.incomplete || isUrgent
	survivesWithFewer := p.allRespond(g) && mayShrink && p.zoning.survivesAnyZone(ConfigReplicasMin, countByZone(p.candidatesOf(voters)))
	if !survivesWithFewer || !p.weakensZones(ConfigReplicasMin, len(voters)) {
		return false
	}
	p.shrink(g, observed, voters, ConfigReplicasMin, "only with fewer voters the config group survives the loss of any zone")
	return true
}

// weakensZones reports whether the config group could survive the loss of any one zone with the smaller number of
// voters, but not with the larger one. It returns false if data groups have at least the larger number of replicas,
// because they would not survive either. A node that has been silent only briefly still counts.
func (view *clusterView) weakensZones(voters, moreVoters int) bool {
	nodesByZone := make(map[string]int)
	for _, n := range view.state.Nodes {
		if view.keepsReplicas(n.ID) {
			nodesByZone[n.Zone]++
		}
	}
	return int(view.state.Policy.Replicas) < moreVoters && view.zoning.survivesAnyZone(voters, nodesByZone) && !view.zoning.survivesAnyZone(moreVoters, nodesByZone)
}

// configVoterToReplace returns the voter that a learner of the config group replaces. It picks the most crowded zone,
// the one with the most voters. Within that zone it prefers a voter that is not live, and then one that does not lead.
func (view *clusterView) configVoterToReplace(voters []topology.ObservedMember, leader raft.NodeID) topology.ObservedMember {
	usefulness := func(m topology.ObservedMember) int {
		switch {
		case !view.isLive(m.Node):
			return 0
		case m.Node != leader:
			return 1
		}
		return 2
	}
	return slices.MaxFunc(voters, func(a, b topology.ObservedMember) int {
		return cmp.Or(cmp.Compare(view.crowdingOf(a, voters), view.crowdingOf(b, voters)), cmp.Compare(usefulness(b), usefulness(a)), cmp.Compare(a.Node, b.Node))
	})
}

// evensZones reports whether the zone of a learner is less crowded than that of the voter it would replace.
func (view *clusterView) evensZones(learner topology.ObservedMember, voters []topology.ObservedMember) bool {
	return view.zoneGain(voters, view.configVoterToReplace(voters, 0).Node, view.zoneOf(learner)) > 0
}

// swapConfig completes what evenOutConfigZones began.
func (p *planner) swapConfig(g topology.Group, observed topology.ObservedGroup, kept []topology.ObservedMember, learner topology.ObservedMember) {
	if !p.mayVote(learner) {
		return
	}
	staying := withoutMember(kept, p.configVoterToReplace(kept, observed.Leader))
	p.replaceVoters(g, observed, staying, []topology.ObservedMember{learner}, "the learner has caught up")
}

// findZoneMove finds the replica of a group that should move to another zone, and the
// emptiest node there.
func (view *clusterView) findZoneMove(stable stableGroup) (from, to CandidateNode, ok bool) {
	candidates := slices.DeleteFunc(view.candidatesWithRoom(stable.group.ID, stable.voters), func(s CandidateNode) bool { return view.zoning.isUnknown(s.Zone) })
	picked := view.pickIdleCandidates(stable.group.ID, view.trustedCandidates(candidates, 0), view.candidatesOf(stable.voters), 1)
	if len(picked) == 0 || len(stable.voters) == 0 {
		return CandidateNode{}, CandidateNode{}, false
	}
	outgoing := slices.MaxFunc(stable.voters, func(a, b topology.ObservedMember) int {
		return cmp.Or(cmp.Compare(view.crowdingOf(a, stable.voters), view.crowdingOf(b, stable.voters)), view.compareFullness(a.Node, b.Node), cmp.Compare(a.Node, b.Node))
	})
	return CandidateNode{ID: outgoing.Node, Zone: view.zoneOf(outgoing)}, picked[0], view.zoneGain(stable.voters, outgoing.Node, picked[0].Zone) > 0
}

// countByZone counts the nodes of each zone.
func countByZone(candidates []CandidateNode) map[string]int {
	inZone := make(map[string]int)
	for _, s := range candidates {
		inZone[s.Zone]++
	}
	return inZone
}
