package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides on which nodes the replicas of each group are. A group changes its
// members in two steps: it adds learners, and when they have caught up, one joint step
// makes them voters and removes others. Each plan starts from what is observed, so nothing
// is lost if an earlier step was.

// Limits of what changes at once.
const (
	changesMax     = 16 // pending membership changes
	incomingMax    = 2  // replicas that one node receives at once
	preferencesMax = 64 // that one plan changes
)

// placing is what a plan knows about the replicas.
type placing struct {
	load     map[raft.NodeID]int   // replicas of each node after all pending changes, without the config group's
	incoming map[raft.NodeID]int   // replicas that each node is receiving
	changes  int                   // pending membership changes
	lacking  bool                  // a group has fewer healthy replicas than it should
	quiet    []quietGroup          // that need no change
	prefers  map[raft.GroupID]bool // whose preferred leader this plan changes
}

// quietGroup is a group that needs no change, so one of its replicas may move to a node
// with fewer.
type quietGroup struct {
	group  Group
	voters []ObservedMember
	leader raft.NodeID
}

// replicas gives each group the replicas that it should have, and then evens out the
// numbers of replicas of the nodes.
func (p *planner) replicas() {
	p.placing = placing{load: make(map[raft.NodeID]int), incoming: make(map[raft.NodeID]int), prefers: make(map[raft.GroupID]bool)}
	ordered := make(map[raft.GroupID][]shardmap.Member)
	for _, o := range p.state.Operations {
		if c, ok := o.Body.(ChangeMembership); ok {
			ordered[c.Group] = c.Members
			p.changes++
		}
	}
	soon := func(g Group) []shardmap.Member {
		if members, changes := ordered[g.ID]; changes {
			return members
		}
		return g.Members
	}
	for _, g := range p.state.Groups {
		for _, m := range soon(g) {
			if g.ID != raft.ConfigGroup {
				p.load[m.Node]++
			}
			if m.Learner {
				p.incoming[m.Node]++
			}
		}
	}
	for _, g := range p.state.Groups {
		if p.pending[g.ID] {
			p.expect(g, soon(g))
		}
	}
	for _, g := range p.state.Groups {
		p.groupReplicas(g)
	}
	if !p.lacking {
		p.rezone()
		p.spread()
	}
}

// expect subtracts the replica that will make room for a learner in a pending change,
// so that no other group gives up a replica on the same node.
func (p *planner) expect(g Group, members []shardmap.Member) {
	if g.ID == raft.ConfigGroup {
		return
	}
	var in, kept []ObservedMember
	for _, m := range members {
		if m.Learner {
			in = append(in, ObservedMember{Member: m})
		} else if p.keeps(m.Node) {
			kept = append(kept, ObservedMember{Member: m})
		}
	}
	if len(in) > 0 && len(kept) >= int(p.state.Policy.Replicas) {
		out, _ := p.outFor(in[0], kept)
		p.load[out.Node]--
	}
}

// keeps reports whether a node keeps the replicas that it has.
func (p *planner) keeps(id raft.NodeID) bool {
	n, ok := p.state.node(id)
	switch {
	case !ok || n.State == shardmap.NodeRemoved || n.Drain:
		return false
	case n.State == shardmap.NodeDown:
		return p.tooManyDown() || p.heard(id).Silent < p.state.Policy.replaceAfter()
	}
	return true
}

// tooManyDown reports whether more than a third of the nodes are down. Then the cause
// is probably not the machines, so nothing is replaced. An operator can remove nodes
// that are lost for good.
func (p *planner) tooManyDown() bool {
	down, all := 0, 0
	for _, n := range p.state.Nodes {
		switch n.State {
		case shardmap.NodeRemoved:
			continue
		case shardmap.NodeDown:
			down++
		}
		all++
	}
	return down > max(1, all/3)
}

// groupReplicas plans the next step of a group, if it needs one.
func (p *planner) groupReplicas(g Group) {
	seen, known := p.group(g.ID)
	if !known || seen.Joint || seen.Epoch != g.Epoch || p.pending[g.ID] || !g.Born {
		return
	}
	voters, learners := splitMembers(seen.Members)
	kept := slices.DeleteFunc(slices.Clone(voters), func(m ObservedMember) bool { return !p.keeps(m.Node) })
	usable := slices.DeleteFunc(slices.Clone(learners), func(m ObservedMember) bool { return m.Stalled || !isSite(p.live, m.Node) || g.gone(m.Replica) })
	size := p.wantedSize(g, voters)
	if len(voters) == 0 || size == 0 {
		return // no healthy voter is left: an operator has to recover the group
	}
	switch need := size - len(kept); {
	case need > 0:
		p.lacking = p.lacking || g.ID != raft.ConfigGroup
		p.fill(g, seen, voters, kept, usable[:min(len(usable), need)], size)
	case len(usable) > 0 && g.ID != raft.ConfigGroup:
		p.swap(g, seen, kept, usable, size)
	case len(usable) > 0 && len(kept) == size && p.evensZones(usable[0], kept):
		p.swapConfig(g, seen, kept, usable[0])
	case len(kept) < len(voters) || len(learners) > 0:
		p.lacking = true
		p.replaceVoters(g, seen, kept, nil, "replicas on drained or lost nodes and unneeded learners leave")
	case g.ID == raft.ConfigGroup:
		p.rezoneConfig(quietGroup{g, voters, seen.Leader})
	case !g.Leaving:
		p.quiet = append(p.quiet, quietGroup{g, voters, seen.Leader})
	}
}

// wantedSize returns how many voters a group should have.
func (p *planner) wantedSize(g Group, voters []ObservedMember) int {
	if g.ID != raft.ConfigGroup {
		return int(p.state.Policy.Replicas)
	}
	if size := nextConfigSize(len(voters), len(p.live)); size > 0 {
		return size
	}
	// The config group shrinks only if an operator drains or removes nodes and no others
	// are free. A node that is merely down may come back with its log.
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

// fill takes the next step for a group that has too few healthy voters. usable are its
// learners on live nodes, no more than it needs.
func (p *planner) fill(g Group, seen ObservedGroup, voters, kept, usable []ObservedMember, size int) {
	missing := size - len(kept) - len(usable)
	if missing > 0 {
		takers := slices.DeleteFunc(p.receivers(), func(s Site) bool {
			return slices.ContainsFunc(seen.Members, func(m ObservedMember) bool { return m.Node == s.ID })
		})
		picked := pickSites(takers, p.sitesOf(append(slices.Clone(kept), usable...)), missing)
		if g.ID == raft.ConfigGroup && len(kept) == len(voters) && len(picked) < missing {
			return // it grows by two voters at once, or not at all
		}
		if len(picked) > 0 {
			p.addLearners(g, voters, usable, picked, "group %d has %d of %d healthy replicas: add learners", g.ID, len(kept), size)
			return
		}
	}
	if len(usable) == 0 && len(seen.Members) > len(voters) {
		p.addLearners(g, voters, nil, nil, "the learners of group %d are lost or make no progress: remove them", g.ID)
		return
	}
	if len(usable) == 0 || !caughtUp(usable) {
		return
	}
	// While there are too few healthy voters, some of the others stay.
	bad := slices.DeleteFunc(slices.Clone(voters), func(m ObservedMember) bool { return p.keeps(m.Node) })
	slices.SortStableFunc(bad, func(a, b ObservedMember) int { return cmp.Compare(p.badness(a.Node), p.badness(b.Node)) })
	still := append(slices.Clone(kept), bad[:min(len(bad), max(0, missing))]...)
	p.replaceVoters(g, seen, still, usable, "the learners have caught up")
}

// badness orders nodes whose replicas leave: the most useful first.
func (p *planner) badness(id raft.NodeID) int {
	n, _ := p.state.node(id)
	switch n.State {
	case shardmap.NodeDraining:
		return 0
	case shardmap.NodeDown:
		return 1
	}
	return 2
}

// swap completes what rezone or spread began: a learner replaces a voter in a zone that
// has too many, or else the voter on the node with the most replicas. If that no longer
// improves anything, the learner is removed.
func (p *planner) swap(g Group, seen ObservedGroup, kept, usable []ObservedMember, size int) {
	in := usable[:1]
	out, better := p.outFor(in[0], kept)
	if out.Node == 0 || p.load[out.Node] < p.load[in[0].Node] && !better || len(kept) > size {
		p.load[in[0].Node]--
		p.replaceVoters(g, seen, kept, nil, "the nodes have become even, so the learner is not needed")
		return
	}
	p.load[out.Node]--
	if !caughtUp(in) {
		return
	}
	still := slices.DeleteFunc(slices.Clone(kept), func(m ObservedMember) bool { return m.Replica == out.Replica })
	p.replaceVoters(g, seen, still, in, "the learner has caught up")
}

// outFor returns the voter that a learner replaces: one in a zone that has too many,
// then on the node with the most replicas; zero if there is none. better reports
// whether the zones become more even.
func (p *planner) outFor(in ObservedMember, kept []ObservedMember) (out ObservedMember, better bool) {
	to := p.sitesOf([]ObservedMember{in})[0]
	may := slices.DeleteFunc(slices.Clone(kept), func(m ObservedMember) bool {
		return !p.maySwap(quietGroup{voters: kept}, p.sitesOf([]ObservedMember{m})[0], to)
	})
	inZone := zonesOf(p.sitesOf(kept))
	evens := func(m ObservedMember) bool {
		return inZone[p.sitesOf([]ObservedMember{m})[0].Zone] >= inZone[to.Zone]+2
	}
	if crowded := slices.DeleteFunc(slices.Clone(may), func(m ObservedMember) bool { return !evens(m) }); len(crowded) > 0 {
		may = crowded
	}
	out = slices.MaxFunc(append(may, ObservedMember{}), func(a, b ObservedMember) int {
		return cmp.Or(cmp.Compare(p.load[a.Node], p.load[b.Node]), cmp.Compare(a.Node, b.Node))
	})
	return out, out.Node != 0 && evens(out)
}

// addLearners adds learners.
func (p *planner) addLearners(g Group, voters, learners []ObservedMember, picked []Site, format string, args ...any) {
	if p.changes >= changesMax {
		return
	}
	members := append(membersOf(voters), membersOf(learners)...)
	for _, s := range picked {
		members = append(members, shardmap.Member{Node: s.ID, Learner: true})
		p.incoming[s.ID]++
		p.load[s.ID]++
	}
	p.changes++
	p.add(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}, format, args...)
}

// replaceVoters gives a group its new voters: those that stay and the promoted learners. If
// the leader does not stay, it transfers leadership first, if possible.
func (p *planner) replaceVoters(g Group, seen ObservedGroup, still, promoted []ObservedMember, why string) {
	if p.changes >= changesMax || len(still)+len(promoted) == 0 {
		return
	}
	stays := func(node raft.NodeID) bool {
		is := func(m ObservedMember) bool { return m.Node == node }
		return slices.ContainsFunc(still, is) || slices.ContainsFunc(promoted, is)
	}
	if seen.Leader != 0 && !stays(seen.Leader) && !seen.Hold {
		if to, ok := p.successor(still); ok {
			p.add(TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d leads, but its replica will be removed", seen.Leader)
			return
		}
	}
	members := membersOf(still)
	for _, m := range membersOf(promoted) {
		m.Learner = false
		members = append(members, m)
	}
	if there := p.countPresent(g, append(slices.Clone(still), promoted...)); there <= len(members)/2 {
		return // the new members would have no majority
	}
	p.changes++
	p.add(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: SortedMembers(members)}, "%s: the members of group %d become %s", why, g.ID, membersText(SortedMembers(members)))
}

// countPresent counts the voters that can commit the change at once, because they have
// caught up. It is not enough that a node responds: one that has just failed counts as
// alive for a while, and so do all nodes when the config group has a new leader. But a
// failed node lacks the latest entries; in the config group, these include the order
// for this change. A change that its new majority cannot commit cannot be undone.
func (p *planner) countPresent(g Group, voters []ObservedMember) (there int) {
	most := int64(LearnerLagMax)
	if g.ID == raft.ConfigGroup {
		most = 0
	}
	for _, m := range voters {
		if p.heard(m.Node).Alive && m.Lag >= 0 && m.Lag <= most {
			there++
		}
	}
	return there
}

// successor returns a voter that could lead at once.
func (p *planner) successor(voters []ObservedMember) (raft.NodeID, bool) {
	for _, m := range voters {
		if !m.Learner && m.Lag >= 0 && m.Lag <= transferLagMax && isSite(p.live, m.Node) && p.heard(m.Node).Ready {
			return m.Node, true
		}
	}
	return 0, false
}

// receivers returns the nodes that can receive another replica now, with their load.
func (p *planner) receivers() []Site {
	var sites []Site
	for _, s := range p.live {
		if p.incoming[s.ID] < incomingMax {
			s.Load = p.load[s.ID]
			sites = append(sites, s)
		}
	}
	return sites
}

func caughtUp(learners []ObservedMember) bool {
	return !slices.ContainsFunc(learners, func(m ObservedMember) bool { return m.Lag < 0 || m.Lag > LearnerLagMax })
}

// spread moves replicas from the nodes with the most to those with the fewest, until
// the numbers differ by at most one.
func (p *planner) spread() {
	for p.changes < changesMax {
		sites := slices.Clone(p.live)
		for i := range sites {
			sites[i].Load = p.load[sites[i].ID]
		}
		slices.SortFunc(sites, func(a, b Site) int { return cmp.Or(cmp.Compare(b.Load, a.Load), cmp.Compare(a.ID, b.ID)) })
		if !p.spreadOnce(sites) {
			return
		}
	}
}

// spreadOnce plans one such move. sites are ordered, the busiest first.
func (p *planner) spreadOnce(sites []Site) bool {
	for _, from := range sites {
		for i := len(sites) - 1; i >= 0; i-- {
			to := sites[i]
			if from.Load-to.Load < 2 {
				break
			}
			if p.incoming[to.ID] >= incomingMax {
				continue
			}
			for j, q := range p.quiet {
				if p.maySwap(q, from, to) {
					p.quiet = slices.Delete(p.quiet, j, j+1)
					p.load[from.ID]--
					p.addLearners(q.group, q.voters, nil, []Site{to}, "node %d has %d replicas and node %d has %d: move one of group %d", from.ID, from.Load, to.ID, to.Load, q.group.ID)
					return true
				}
			}
		}
	}
	return false
}

// maySwap reports whether a replica of the group could move between two nodes without
// making its zones less even.
func (p *planner) maySwap(q quietGroup, from, to Site) bool {
	inZone, has := 0, false
	for _, m := range q.voters {
		n, _ := p.state.node(m.Node)
		switch {
		case m.Node == to.ID:
			return false
		case m.Node == from.ID:
			has = true
		case n.Zone == to.Zone:
			inZone++
		}
	}
	if !has {
		return false
	}
	fromZone := 0
	for _, m := range q.voters {
		if n, _ := p.state.node(m.Node); m.Node != from.ID && n.Zone == from.Zone {
			fromZone++
		}
	}
	return inZone <= fromZone
}
