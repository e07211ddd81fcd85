package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// This file keeps the replicas of each group spread over the zones.

// rezone moves a replica to another zone if that has at least two fewer replicas of the
// group.
func (p *planner) rezone() {
	for i := 0; i < len(p.quiet) && p.changes < changesMax; {
		q := p.quiet[i]
		from, to, ok := p.betterZone(q)
		if !ok {
			i++
			continue
		}
		p.quiet = slices.Delete(p.quiet, i, i+1)
		p.load[from.ID]--
		p.addForZone(q, from, to)
	}
}

func (p *planner) addForZone(q quietGroup, from, to Site) {
	p.addLearners(q.group, q.voters, nil, []Site{to}, "zone %q has at least two more replicas of group %d than zone %q: move one", from.Zone, q.group.ID, to.Zone)
}

// rezoneConfig is rezone for the config group. That is small, and all others need it, so it
// does not wait until they are whole.
func (p *planner) rezoneConfig(q quietGroup) {
	if from, to, ok := p.betterZone(q); ok {
		p.addForZone(q, from, to)
	}
}

// crowded returns the voter that a learner of the config group replaces: one in the zone
// that has the most. There it takes one that is not up, or else one that does not lead.
func (p *planner) crowded(voters []ObservedMember, leader raft.NodeID) ObservedMember {
	inZone := zonesOf(p.sitesOf(voters))
	use := func(m ObservedMember) int {
		switch {
		case !isSite(p.live, m.Node):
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

func (p *planner) zoneOf(m ObservedMember) string { return p.sitesOf([]ObservedMember{m})[0].Zone }

// evensZones reports whether some zone has at least two more voters than that of a learner.
func (p *planner) evensZones(in ObservedMember, voters []ObservedMember) bool {
	inZone := zonesOf(p.sitesOf(voters))
	return inZone[p.zoneOf(p.crowded(voters, 0))] >= inZone[p.zoneOf(in)]+2
}

// swapConfig completes what rezoneConfig began.
func (p *planner) swapConfig(g Group, seen ObservedGroup, kept []ObservedMember, in ObservedMember) {
	if !caughtUp([]ObservedMember{in}) {
		return
	}
	out := p.crowded(kept, seen.Leader)
	still := slices.DeleteFunc(slices.Clone(kept), func(m ObservedMember) bool { return m.Replica == out.Replica })
	p.replaceVoters(g, seen, still, []ObservedMember{in}, "the learner has caught up")
}

// betterZone finds the replica of a group that should move to another zone, and the
// node with the lowest load there.
func (p *planner) betterZone(q quietGroup) (from, to Site, ok bool) {
	sites := p.sitesOf(q.voters)
	inZone := zonesOf(sites)
	takers := slices.DeleteFunc(p.receivers(), func(s Site) bool { return isSite(sites, s.ID) })
	if len(takers) == 0 || len(sites) == 0 {
		return Site{}, Site{}, false
	}
	from = slices.MaxFunc(sites, func(a, b Site) int {
		return cmp.Or(cmp.Compare(inZone[a.Zone], inZone[b.Zone]), cmp.Compare(p.load[a.ID], p.load[b.ID]), cmp.Compare(a.ID, b.ID))
	})
	to = pickSites(takers, sites, 1)[0]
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
