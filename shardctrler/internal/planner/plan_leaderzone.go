package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The setting leader-zone names the zone in which groups should have their leaders, so each group needs a replica there.
// This file moves one there for existing groups. New replicas get there through zoning.crowding, which ranks the zones.

// leaderZoneBonus makes the leader-zone the least crowded place for a group that has no other replica there. It is less
// than any real difference in crowding, so it never makes a group less safe.
const leaderZoneBonus = 0.25

// groupsThatFit returns for how many of the added groups the leader-zone has room, once they have their share of the
// data. A new group on a full disk would never get its shards.
func (z zoning) groupsThatFit(l *layout, candidates []CandidateNode, existing, added int) int {
	share, room := float64(l.bytes)/float64(existing+added), 0.0
	for _, n := range candidates {
		if use := l.nodeUse(n.ID); n.Zone == z.leaderZone {
			freed := float64(use.storedBytes) * float64(added) / float64(existing+added)
			room += max(0, float64(use.room())+freed)
		}
	}
	return int(min(float64(added), room/max(1, share)))
}

// leaderZoneStep is the planner's step for the leader-zone.
type leaderZoneStep struct {
	plan *planner
	zone string
	// nodes has the nodes of the zone that may get replicas.
	nodes []CandidateNode
}

// fillLeaderZone moves a replica into the leader-zone for each group that has none there, and warns of the groups for
// which it cannot. Such moves count as balancing.
func (p *planner) fillLeaderZone() {
	step := leaderZoneStep{plan: p, zone: p.state.Policy.LeaderZone}
	if step.zone == "" {
		return
	}
	step.nodes = slices.DeleteFunc(slices.Clone(p.liveCandidates), func(n CandidateNode) bool { return n.Zone != step.zone || !p.isTrusted(n.ID) })
	step.warn()
	if !p.mayBalance() || p.repairing || p.regrouping {
		return
	}
	for _, stable := range p.stableGroups {
		if g := stable.group; p.pendingChanges < changesMax && !p.pending[g.ID] && !p.losesShards[g.ID] && step.lacks(g) {
			step.moveReplica(stable)
		}
	}
}

// lacks reports whether a group has no replica in the zone, and none is on its way there.
func (z leaderZoneStep) lacks(g topology.Group) bool {
	return !slices.ContainsFunc(z.plan.groupUse(g.ID).members, func(m shardmap.Member) bool { return z.plan.nodeUse(m.Node).zone == z.zone })
}

// targets returns the nodes of the zone that have room for a replica of a group.
func (z leaderZoneStep) targets(id raft.GroupID) []CandidateNode {
	return slices.DeleteFunc(slices.Clone(z.nodes), func(n CandidateNode) bool { return z.plan.nodeUse(n.ID).roomForBalance() < z.plan.bytesOf(id) })
}

func (z leaderZoneStep) moveReplica(stable stableGroup) {
	p, id := z.plan, stable.group.ID
	placement := p.state.Placement(id)
	targets := slices.DeleteFunc(z.targets(id), func(n CandidateNode) bool { return !allowsBalancing(placement, 0, n.ID) })
	picked := p.pickIdleCandidates(id, targets, p.candidatesOf(stable.voters), 1)
	if len(picked) == 0 {
		return
	}
	outgoing, _ := p.voterToReplace(id, topology.ObservedMember{Member: shardmap.Member{Node: picked[0].ID}}, stable.voters)
	if outgoing.Node != 0 && p.queue.admitsBalancing(id, picked[0].ID) {
		p.release(id, outgoing.Node)
		p.addLearners(stable.group, stable.voters, nil, picked, "group %d%s has no replica in the leader-zone %q: move one there", id, p.sizeText(id), z.zone)
	}
}

// obstacle says why a group cannot get a replica in the zone, or returns "" if it can.
func (z leaderZoneStep) obstacle(g topology.Group) string {
	s := z.plan.state
	placement, targets := s.Placement(g.ID), z.targets(g.ID)
	canMove := func(m shardmap.Member) bool {
		return slices.ContainsFunc(targets, func(n CandidateNode) bool { return allowsBalancing(placement, m.Node, n.ID) })
	}
	switch {
	case len(z.nodes) == 0:
		return "no node of that zone is up and takes replicas"
	case s.Policy.Paused:
		return "balancing is off"
	case len(targets) == 0:
		return "the disks of that zone are too full"
	case !slices.ContainsFunc(g.Members, canMove):
		return "their replicas are pinned; see `flotilla group unpin`"
	}
	return ""
}

// warn lists the groups that cannot get a replica in the zone, with the reasons.
func (z leaderZoneStep) warn() {
	var obstacles []string
	groups := make(map[string][]raft.GroupID)
	for _, g := range z.plan.state.DataGroups() {
		if g.Leaving || !z.lacks(g) {
			continue
		}
		if why := z.obstacle(g); why != "" {
			if groups[why] == nil {
				obstacles = append(obstacles, why)
			}
			groups[why] = append(groups[why], g.ID)
		}
	}
	for _, why := range obstacles {
		z.plan.warn("groups %s have no replica in the leader-zone %q, so they are led elsewhere: %s", phrase.IDs(groups[why]), z.zone, why)
	}
}
