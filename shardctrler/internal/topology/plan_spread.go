package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file moves replicas from fuller disks to emptier ones.

// spread moves replicas off disks that are too full, and then evens out the others.
func (p *planner) spread() {
	onNode := make(map[raft.NodeID][]stableGroup)
	for _, stable := range p.stable {
		for _, m := range stable.voters {
			onNode[m.Node] = append(onNode[m.Node], stable)
		}
	}
	sites := slices.Clone(p.live)
	for p.changes < changesMax {
		slices.SortFunc(sites, func(a, b Site) int { return cmp.Or(p.fuller(b.ID, a.ID), cmp.Compare(a.ID, b.ID)) })
		if !slices.ContainsFunc(sites, func(from Site) bool { return p.relieve(from, onNode[from.ID], sites) }) {
			return
		}
	}
}

// fuller orders nodes by how urgently they need to give up a replica.
func (l *layout) fuller(a, b raft.NodeID) int {
	return cmp.Or(falseFirst(l.nodeUse(a).overfull(), l.nodeUse(b).overfull()), cmp.Compare(l.nodeUse(a).fill(0), l.nodeUse(b).fill(0)))
}

// relieve moves a replica of one of the groups away from a node, and reports whether it did. sites must be sorted
// fullest first.
func (p *planner) relieve(from Site, groups []stableGroup, sites []Site) bool {
	source := p.nodeUse(from.ID)
	urgent := source.overfull()
	if !urgent && (p.repairing || p.regrouping) {
		return false
	}
	// allowed caches the groups that may move into each zone.
	allowed := make(map[string][]stableGroup)
	for _, to := range slices.Backward(sites) {
		target := p.nodeUse(to.ID)
		if !urgent && source.fill(0) <= (1+deadBand)*target.fill(0) {
			break
		}
		if _, known := allowed[to.Zone]; !known {
			allowed[to.Zone] = slices.DeleteFunc(slices.Clone(groups), func(stable stableGroup) bool {
				return p.pending[stable.group.ID] || !urgent && p.giving[stable.group.ID] || !p.keepsZones(stable.voters, from.ID, to.Zone)
			})
		}
		for _, stable := range allowed[to.Zone] {
			id := stable.group.ID
			fits := p.trusts(to.ID) && target.incoming < incomingMax && target.roomForBalance() >= p.bytesOf(id)
			if fits && !hasMember(stable.group, to.ID) && (urgent || evens(source, target, p.groupUse(id).replica)) {
				reason := fmt.Sprintf("node %d has %s, and node %d has %s", from.ID, p.holdsText(from.ID), to.ID, p.holdsText(to.ID))
				p.release(id, from.ID)
				p.addLearners(stable.group, stable.voters, nil, []Site{to}, "%s: move one of group %d%s", reason, id, p.sizeText(id))
				return true
			}
		}
	}
	return false
}

// evens reports whether moving a replica of the given weight makes two nodes more even. For equal nodes, that is so
// if the source has at least two more replicas than the target.
func evens(from, to *nodeUse, weight float64) bool { return to.fill(weight) <= from.fill(-weight/2) }

// holdsText describes the replicas and the disk usage of a node.
func (l *layout) holdsText(id raft.NodeID) string {
	n := l.nodeUse(id)
	text := fmt.Sprintf("%d replicas", n.count)
	if n.capacity > 0 {
		text += fmt.Sprintf(" with %s on %s of disk", bytesize.Text(n.stored), bytesize.Text(n.capacity))
	}
	if n.overfull() {
		text += ", which is too full"
	}
	return text
}

// sizeText gives the size of a group in parentheses, if it is known.
func (l *layout) sizeText(id raft.GroupID) string {
	if bytes := l.groupUse(id).served; bytes > 0 {
		return fmt.Sprintf(" (%s)", bytesize.Text(bytes))
	}
	return ""
}

// swap completes what rezone or spread began: a learner replaces a voter in a zone that
// has too many, or else the voter on the fullest node. If that no longer
// improves anything, the learner is removed.
func (p *planner) swap(g Group, seen ObservedGroup, kept []ObservedMember, learner ObservedMember) {
	if !p.trusts(learner.Node) {
		p.release(g.ID, learner.Node)
		p.replaceVoters(g, seen, kept, nil, "the learner's node is on probation")
		return
	}
	outgoing, evensZones := p.voterToReplace(learner, kept)
	if outgoing.Node == 0 || !evensZones && !outgoing.Damaged && !p.nodeUse(outgoing.Node).overfull() && p.nodeUse(outgoing.Node).fill(0) < p.nodeUse(learner.Node).fill(0) {
		p.release(g.ID, learner.Node)
		p.replaceVoters(g, seen, kept, nil, "the nodes have become even, so the learner is not needed")
		return
	}
	p.release(g.ID, outgoing.Node)
	if p.mayVote(learner) {
		p.replaceVoters(g, seen, without(kept, outgoing), []ObservedMember{learner}, "the learner has caught up")
	}
}

// voterToReplace returns the voter that a learner replaces, or the zero value if there is none. It prefers a
// damaged voter, then one in a crowded zone, then the one on the fullest node. The second result reports whether
// the zones become more even.
func (p *planner) voterToReplace(learner ObservedMember, kept []ObservedMember) (outgoing ObservedMember, evensZones bool) {
	zone := p.zoneOf(learner)
	candidates := slices.DeleteFunc(slices.Clone(kept), func(m ObservedMember) bool { return !p.keepsZones(kept, m.Node, zone) })
	if len(candidates) == 0 {
		return ObservedMember{}, false
	}
	crowded := func(m ObservedMember) bool { return p.zoneGain(kept, m.Node, zone) > 0 }
	outgoing = slices.MaxFunc(candidates, func(a, b ObservedMember) int {
		return cmp.Or(falseFirst(a.Damaged, b.Damaged), falseFirst(crowded(a), crowded(b)), p.fuller(a.Node, b.Node), cmp.Compare(a.Node, b.Node))
	})
	return outgoing, crowded(outgoing)
}

// without returns a copy of a list of members without the given member.
func without(members []ObservedMember, outgoing ObservedMember) []ObservedMember {
	return slices.DeleteFunc(slices.Clone(members), func(m ObservedMember) bool { return m.Replica == outgoing.Replica })
}
