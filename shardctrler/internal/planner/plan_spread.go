package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file moves replicas from fuller disks to emptier ones. A move takes two plans: moveReplicaAway adds a learner on the
// emptier node, and swap later makes it a voter in place of another. fullness(w) is how full a node would be with w more
// replicas of the usual size.

// spreadReplicas moves replicas off disks that are too full, and then evens out the others.
func (p *planner) spreadReplicas() {
	groupsByNode := make(map[raft.NodeID][]stableGroup)
	for _, stable := range p.stableGroups {
		for _, m := range stable.voters {
			groupsByNode[m.Node] = append(groupsByNode[m.Node], stable)
		}
	}
	sources, targets := slices.Clone(p.liveCandidates), slices.Clone(p.liveCandidates)
	for p.pendingChanges < changesMax {
		slices.SortFunc(sources, func(a, b CandidateNode) int { return cmp.Or(p.compareFullness(b.ID, a.ID), cmp.Compare(a.ID, b.ID)) })
		// The replica counts too. Otherwise a small, empty disk would take it, and then pass it on to a large one.
		slices.SortFunc(targets, func(a, b CandidateNode) int {
			return cmp.Or(cmp.Compare(p.nodeUse(a.ID).fullness(1), p.nodeUse(b.ID).fullness(1)), cmp.Compare(b.ID, a.ID))
		})
		if !slices.ContainsFunc(sources, func(from CandidateNode) bool { return p.moveReplicaAway(from, groupsByNode[from.ID], targets) }) {
			return
		}
	}
}

// compareFullness compares two nodes by how urgently they need to give up a replica. The emptier one sorts first.
func (l *layout) compareFullness(a, b raft.NodeID) int {
	return cmp.Or(falseFirst(l.nodeUse(a).isOverfull(), l.nodeUse(b).isOverfull()), cmp.Compare(l.nodeUse(a).fullness(0), l.nodeUse(b).fullness(0)))
}

// moveReplicaAway plans to move a replica of one of the groups from a node to one of the candidates, and reports
// whether it found such a move. The candidates must be sorted best first.
func (p *planner) moveReplicaAway(from CandidateNode, groups []stableGroup, candidates []CandidateNode) bool {
	source := p.nodeUse(from.ID)
	urgent := source.isOverfull()
	if !urgent && (p.repairing || p.regrouping) {
		return false
	}
	// groupsByZone caches, for each zone, the groups whose replica may move into that zone.
	groupsByZone := make(map[string][]stableGroup)
	for _, to := range candidates {
		target := p.nodeUse(to.ID)
		if !urgent && source.fullness(0) <= (1+deadBand)*target.fullness(0) {
			continue
		}
		if _, known := groupsByZone[to.Zone]; !known {
			groupsByZone[to.Zone] = slices.DeleteFunc(slices.Clone(groups), func(stable stableGroup) bool {
				if p.pending[stable.group.ID] {
					return true
				}
				if !urgent && p.losesShards[stable.group.ID] {
					return true
				}
				return !p.keepsZonesEven(stable.voters, from.ID, to.Zone)
			})
		}
		for _, stable := range groupsByZone[to.Zone] {
			id := stable.group.ID
			fits := p.isTrusted(to.ID) && target.incomingReplicas < incomingMax && target.roomForBalance() >= p.bytesOf(id)
			isAllowed := !stable.group.HasMember(to.ID) && allowsBalancing(p.state.Placement(id), from.ID, to.ID)
			if fits && isAllowed && (urgent || makesMoreEven(source, target, p.groupUse(id).replicaWeight)) && p.queue.admitsBalancing(id, to.ID) {
				reason := fmt.Sprintf("node %d has %s, and node %d has %s", from.ID, p.holdingsText(from.ID), to.ID, p.holdingsText(to.ID))
				p.release(id, from.ID)
				p.addLearners(stable.group, stable.voters, nil, []CandidateNode{to}, "%s: move one of group %d%s", reason, id, p.sizeText(id))
				return true
			}
		}
	}
	return false
}

// makesMoreEven reports whether moving a replica of the given weight makes two nodes more even. For equal nodes, that
// is so if the source has at least two more replicas than the target.
func makesMoreEven(from, to *nodeUse, weight float64) bool {
	return to.fullness(weight) <= from.fullness(-weight/2)
}

// holdingsText describes the replicas and the disk usage of a node.
func (l *layout) holdingsText(id raft.NodeID) phrase.Text {
	n := l.nodeUse(id)
	text := ""
	if n.capacity > 0 {
		text += fmt.Sprintf(" with %s on %s of disk", bytesize.Text(n.storedBytes), bytesize.Text(n.capacity))
	}
	if n.isOverfull() {
		text += ", which is too full"
	}
	return phrase.New("%s%s", phrase.StoredCount(n.replicaCount, "replica"), text)
}

// sizeText gives the size of a group in parentheses, if it is known.
func (l *layout) sizeText(id raft.GroupID) string {
	if bytes := l.groupUse(id).servedBytes; bytes > 0 {
		return fmt.Sprintf(" (%s)", bytesize.Text(bytes))
	}
	return ""
}

// swap completes a move of a replica that evenOutZones or spreadReplicas began: the learner replaces the voter that
// voterToReplace picks. If that no longer improves anything, or the learner's node is on probation, the learner is
// removed instead.
func (p *planner) swap(g topology.Group, observed topology.ObservedGroup, kept []topology.ObservedMember, learner topology.ObservedMember) {
	if !p.isTrusted(learner.Node) {
		p.release(g.ID, learner.Node)
		p.replaceVoters(g, observed, kept, nil, "the learner's node is on probation")
		return
	}
	outgoing, evensZones := p.voterToReplace(g.ID, learner, kept)
	isPointless := outgoing.Node != 0 && !evensZones && !outgoing.Damaged && !p.nodeUse(outgoing.Node).isOverfull() &&
		p.nodeUse(outgoing.Node).fullness(0) <= p.nodeUse(learner.Node).fullness(0)
	if outgoing.Node == 0 || isPointless {
		p.release(g.ID, learner.Node)
		p.replaceVoters(g, observed, kept, nil, "the nodes have become even, so the learner is not needed")
		return
	}
	p.release(g.ID, outgoing.Node)
	if p.mayVote(learner) {
		p.replaceVoters(g, observed, withoutMember(kept, outgoing), []topology.ObservedMember{learner}, "the learner has caught up")
	}
}

// voterToReplace returns the voter that a learner of a group replaces, or the zero value if there is none. That is the
// one that an operator has named. Otherwise it prefers a damaged voter, then one in a crowded zone, then the one on the
// fullest node. A pinned voter leaves only for the first two reasons. The second result reports whether the zones improve.
func (view *clusterView) voterToReplace(id raft.GroupID, learner topology.ObservedMember, kept []topology.ObservedMember) (outgoing topology.ObservedMember, evensZones bool) {
	zone, placement := view.zoneOf(learner), view.state.Placement(id)
	pin, _ := placement.Pending()
	if i := slices.IndexFunc(kept, func(m topology.ObservedMember) bool { return m.Node == pin.From }); i >= 0 && pin.Node == learner.Node {
		return kept[i], false
	}
	isCrowded := func(m topology.ObservedMember) bool { return view.zoneGain(kept, m.Node, zone) > leaderZoneBonus }
	candidates := slices.DeleteFunc(slices.Clone(kept), func(m topology.ObservedMember) bool {
		staysPinned := isPinned(placement, m.Node) && !m.Damaged && !isCrowded(m)
		return staysPinned || !view.keepsZonesEven(kept, m.Node, zone)
	})
	if len(candidates) == 0 {
		return topology.ObservedMember{}, false
	}
	outgoing = slices.MaxFunc(candidates, func(a, b topology.ObservedMember) int {
		return cmp.Or(falseFirst(a.Damaged, b.Damaged), falseFirst(isCrowded(a), isCrowded(b)), falseFirst(!isPinned(placement, a.Node), !isPinned(placement, b.Node)),
			view.compareFullness(a.Node, b.Node), cmp.Compare(a.Node, b.Node))
	})
	return outgoing, view.zoneGain(kept, outgoing.Node, zone) > 0
}

// withoutMember returns a copy of a list of members without the given member.
func withoutMember(members []topology.ObservedMember, outgoing topology.ObservedMember) []topology.ObservedMember {
	return slices.DeleteFunc(slices.Clone(members), func(m topology.ObservedMember) bool { return m.Replica == outgoing.Replica })
}
