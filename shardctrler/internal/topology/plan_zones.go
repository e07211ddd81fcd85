package topology

import (
	"cmp"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/zones"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file keeps the replicas of each group spread over the zones.

// rezone moves a replica to another zone if that has at least two fewer replicas of the
// group.
func (p *planner) rezone() {
	if p.lacking || p.regrouping {
		return
	}
	nodes := zonesOf(p.live)
	for _, q := range p.quiet {
		if p.changes >= changesMax {
			return
		}
		if p.giving[q.group.ID] || !uneven(zonesOf(p.sitesOf(q.voters)), nodes) {
			continue
		}
		if from, to, ok := p.betterZone(q); ok {
			p.release(q.group.ID, from.ID)
			p.addForZone(q, from, to)
		}
	}
}

// uneven reports whether a zone has at least two fewer replicas of a group than another zone.
func uneven(replicas, nodes map[string]int) bool {
	most := slices.Max(slices.Collect(maps.Values(replicas)))
	if most < 2 {
		return false
	}
	for zone := range nodes {
		if replicas[zone]+2 <= most {
			return true
		}
	}
	return false
}

// keepsZones reports whether a replica could move from a node into a zone without making the zones of its
// group less even.
func (p *planner) keepsZones(voters []ObservedMember, from raft.NodeID, zone string) bool {
	here, there := 0, 0
	for _, m := range voters {
		if m.Node == from {
			continue
		}
		if p.zoneOf(m) == p.at(from).zone {
			here++
		}
		if p.zoneOf(m) == zone {
			there++
		}
	}
	return there <= here
}

func (p *planner) addForZone(q quietGroup, from, to Site) {
	p.addLearners(q.group, q.voters, nil, []Site{to}, "zone %q has at least two more replicas of group %d than zone %q: move one", from.Zone, q.group.ID, to.Zone)
}

// rezoneConfig is rezone for the config group. That is small, and all others need it, so it
// does not wait until they are whole.
func (p *planner) rezoneConfig(g Group, seen ObservedGroup, voters []ObservedMember) {
	q := quietGroup{g, voters, seen.Leader}
	fewerSurvive := p.allLive(g) && zones.Fit(ConfigReplicasMin, zonesOf(p.sitesOf(voters)))
	if from, to, ok := p.betterZone(q); ok {
		p.addForZone(q, from, to)
	} else if fewerSurvive && p.weakensZones(ConfigReplicasMin, len(voters)) {
		p.shrink(g, seen, voters, ConfigReplicasMin, "only with fewer voters the config group survives the loss of any zone")
	}
}

// weakensZones reports whether the config group could survive the loss of any zone with some voters, but not with
// more. That does not count if other groups have as many. A node that is silent for a moment changes nothing.
func (p *planner) weakensZones(voters, more int) bool {
	nodes := make(map[string]int)
	for _, n := range p.state.Nodes {
		if p.keeps(n.ID) {
			nodes[n.Zone]++
		}
	}
	return int(p.state.Policy.Replicas) < more && zones.Fit(voters, nodes) && !zones.Fit(more, nodes)
}

// crowded returns the voter that a learner of the config group replaces: one in the zone
// that has the most. There it takes one that is not up, or else one that does not lead.
func (p *planner) crowded(voters []ObservedMember, leader raft.NodeID) ObservedMember {
	inZone := zonesOf(p.sitesOf(voters))
	use := func(m ObservedMember) int {
		switch {
		case !p.isLive(m.Node):
			return 0
		case m.Node != leader:
			return 1
		}
		return 2
	}
	return slices.MaxFunc(voters, func(a, b ObservedMember) int {
		return cmp.Or(cmp.Compare(inZone[p.zoneOf(a)], inZone[p.zoneOf(b)]), cmp.Compare(use(b), use(a)), cmp.Compare(a.Node, b.Node))
	})
}

// evensZones reports whether some zone has at least two more voters than that of a learner.
func (p *planner) evensZones(in ObservedMember, voters []ObservedMember) bool {
	inZone := zonesOf(p.sitesOf(voters))
	return inZone[p.zoneOf(p.crowded(voters, 0))] >= inZone[p.zoneOf(in)]+2
}

// swapConfig completes what rezoneConfig began.
func (p *planner) swapConfig(g Group, seen ObservedGroup, kept []ObservedMember, in ObservedMember) {
	if !p.mayVote(in) {
		return
	}
	still := without(kept, p.crowded(kept, seen.Leader))
	p.replaceVoters(g, seen, still, []ObservedMember{in}, "the learner has caught up")
}

// betterZone finds the replica of a group that should move to another zone, and the
// emptiest node there.
func (p *planner) betterZone(q quietGroup) (from, to Site, ok bool) {
	sites := p.sitesOf(q.voters)
	inZone := zonesOf(sites)
	picked := p.pickNow(p.trusted(p.takers(q.group.ID, q.voters), 0), sites, 1)
	if len(picked) == 0 || len(sites) == 0 {
		return Site{}, Site{}, false
	}
	from = slices.MaxFunc(sites, func(a, b Site) int {
		return cmp.Or(cmp.Compare(inZone[a.Zone], inZone[b.Zone]), p.fuller(a.ID, b.ID), cmp.Compare(a.ID, b.ID))
	})
	to = picked[0]
	return from, to, inZone[from.Zone] >= inZone[to.Zone]+2
}

// zonesOf counts the sites of each zone.
func zonesOf(sites []Site) map[string]int {
	inZone := make(map[string]int)
	for _, s := range sites {
		inZone[s.Zone]++
	}
	return inZone
}
