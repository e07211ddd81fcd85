package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// This file keeps the replicas of each group spread over the zones.

// rezone moves a replica to another zone if that is less crowded. While the zones are incomplete, it only does so if
// the disks become more even too, or if the loss of a zone would certainly stop the group; see zoning.waits.
func (p *planner) rezone() {
	if p.repairing || p.regrouping {
		return
	}
	nodes := zonesOf(p.live)
	for _, stable := range p.stable {
		if p.changes >= changesMax {
			return
		}
		if p.giving[stable.group.ID] || !p.uneven(stable.voters, nodes) {
			continue
		}
		from, to, ok := p.betterZone(stable)
		urgent := !p.zoning.waits && p.hasWeakZone(stable.voters)
		if ok && (!p.zoning.incomplete || urgent || evens(p.nodeUse(from.ID), p.nodeUse(to.ID), p.groupUse(stable.group.ID).replica)) {
			p.release(stable.group.ID, from.ID)
			p.addForZone(stable, from, to)
		}
	}
}

// hasWeakZone reports whether a named zone has so many of the voters that the others are no majority.
func (p *planner) hasWeakZone(voters []ObservedMember) bool {
	for zone, n := range zonesOf(p.sitesOf(voters)) {
		if zone != "" && 2*n >= len(voters) {
			return true
		}
	}
	return false
}

// uneven reports whether one of the zones would be less crowded for one of the voters.
func (p *planner) uneven(voters []ObservedMember, nodes map[string]int) bool {
	for _, m := range voters {
		if p.crowdingOf(m, voters) == 0 {
			continue
		}
		for zone := range nodes {
			if p.zoneGain(voters, m.Node, zone) > 0 {
				return true
			}
		}
	}
	return false
}

// keepsZones reports whether a replica could move from a node into a zone without making the zones of its
// group less even.
func (p *planner) keepsZones(voters []ObservedMember, from raft.NodeID, zone string) bool {
	return p.zoneGain(voters, from, zone) >= 0
}

func (p *planner) addForZone(stable stableGroup, from, to Site) {
	reason := fmt.Sprintf("zone %q has at least two more replicas of group %d than zone %q: move one", from.Zone, stable.group.ID, to.Zone)
	if p.zoning.unknown(from.Zone) {
		reason = fmt.Sprintf("node %d has no zone: move its replica of group %d to zone %q", from.ID, stable.group.ID, to.Zone)
	}
	p.addLearners(stable.group, stable.voters, nil, []Site{to}, "%s", reason)
}

// rezoneConfig is like rezone, for the config group. That group is small and all others depend on it, so it does
// not wait for their repairs.
func (p *planner) rezoneConfig(g Group, observed ObservedGroup, voters []ObservedMember) {
	stable := stableGroup{g, voters, observed.Leader}
	mayShrink := !p.zoning.incomplete || !p.zoning.waits && p.hasWeakZone(voters)
	survivesWithFewer := p.allLive(g) && mayShrink && p.zoning.fit(ConfigReplicasMin, zonesOf(p.sitesOf(voters)))
	if from, to, ok := p.betterZone(stable); ok && (!p.zoning.incomplete || p.zoning.avoided) {
		p.addForZone(stable, from, to)
	} else if survivesWithFewer && p.weakensZones(ConfigReplicasMin, len(voters)) {
		p.shrink(g, observed, voters, ConfigReplicasMin, "only with fewer voters the config group survives the loss of any zone")
	}
}

// weakensZones reports whether the config group could survive the loss of any zone with the smaller number of
// voters, but not with the larger one. It returns false if data groups have that many replicas too. It ignores
// nodes that are silent only briefly.
func (p *planner) weakensZones(voters, moreVoters int) bool {
	nodes := make(map[string]int)
	for _, n := range p.state.Nodes {
		if p.keeps(n.ID) {
			nodes[n.Zone]++
		}
	}
	return int(p.state.Policy.Replicas) < moreVoters && p.zoning.fit(voters, nodes) && !p.zoning.fit(moreVoters, nodes)
}

// crowded returns the voter that a learner of the config group replaces. It picks the most crowded zone, the one
// with the most voters. Within that zone it prefers a voter that is not live, and then one that does not lead.
func (p *planner) crowded(voters []ObservedMember, leader raft.NodeID) ObservedMember {
	usefulness := func(m ObservedMember) int {
		switch {
		case !p.isLive(m.Node):
			return 0
		case m.Node != leader:
			return 1
		}
		return 2
	}
	return slices.MaxFunc(voters, func(a, b ObservedMember) int {
		return cmp.Or(cmp.Compare(p.crowdingOf(a, voters), p.crowdingOf(b, voters)), cmp.Compare(usefulness(b), usefulness(a)), cmp.Compare(a.Node, b.Node))
	})
}

// evensZones reports whether the zone of a learner is less crowded than that of the voter it would replace.
func (p *planner) evensZones(learner ObservedMember, voters []ObservedMember) bool {
	return p.zoneGain(voters, p.crowded(voters, 0).Node, p.zoneOf(learner)) > 0
}

// swapConfig completes what rezoneConfig began.
func (p *planner) swapConfig(g Group, observed ObservedGroup, kept []ObservedMember, learner ObservedMember) {
	if !p.mayVote(learner) {
		return
	}
	staying := without(kept, p.crowded(kept, observed.Leader))
	p.replaceVoters(g, observed, staying, []ObservedMember{learner}, "the learner has caught up")
}

// betterZone finds the replica of a group that should move to another zone, and the
// emptiest node there.
func (p *planner) betterZone(stable stableGroup) (from, to Site, ok bool) {
	takers := slices.DeleteFunc(p.takers(stable.group.ID, stable.voters), func(s Site) bool { return p.zoning.unknown(s.Zone) })
	picked := p.pickNow(p.trusted(takers, 0), p.sitesOf(stable.voters), 1)
	if len(picked) == 0 || len(stable.voters) == 0 {
		return Site{}, Site{}, false
	}
	outgoing := slices.MaxFunc(stable.voters, func(a, b ObservedMember) int {
		return cmp.Or(cmp.Compare(p.crowdingOf(a, stable.voters), p.crowdingOf(b, stable.voters)), p.fuller(a.Node, b.Node), cmp.Compare(a.Node, b.Node))
	})
	return Site{ID: outgoing.Node, Zone: p.zoneOf(outgoing)}, picked[0], p.zoneGain(stable.voters, outgoing.Node, picked[0].Zone) > 0
}

// zonesOf counts the sites of each zone.
func zonesOf(sites []Site) map[string]int {
	inZone := make(map[string]int)
	for _, s := range sites {
		inZone[s.Zone]++
	}
	return inZone
}
