package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file applies the commands and operations that change a group's members or its leader, in the config group's state.

// observe records a membership that the group's own log has decided. It ends a pending membership change: as done if
// this is the requested membership, and otherwise as refused.
func (d *draft) observe(c Observe) error {
	g, ok := d.Group(c.Group)
	if !ok {
		return Stalef("group %d does not exist", c.Group)
	}
	if c.Epoch <= g.Epoch {
		return nil
	}
	doubt, _ := d.doubt(c.Group)
	previous := g.Members
	g.Epoch = c.Epoch
	g.Members = SortedMembers(c.Members)
	for i := range g.Members {
		isSameReplica := func(m shardmap.Member) bool { return m.Replica == g.Members[i].Replica && !m.Gone }
		g.Members[i].First = false
		g.Members[i].Gone = !doubt.Members && !slices.ContainsFunc(previous, isSameReplica)
		g.LastReplica = max(g.LastReplica, g.Members[i].Replica)
	}
	d.addUnknownNodes(g.Members)
	d.putGroup(g)
	placement := d.Placement(g.ID)
	placement.withMembers(g).store(d, placement)
	o, pending := d.PendingFor(g.ID)
	if b, isRecover := o.Body.(Recover); pending && isRecover && c.Epoch >= b.Epoch {
		d.putDoubt(Doubt{Group: g.ID})
		d.endOperation(o, true /* done */, fmt.Sprintf("the group is at epoch %d with %s", g.Epoch, MembersText(g.Members)))
		return nil
	}
	change, isChange := Body(nil), false
	if pending {
		change, isChange = o.Body.(ChangeMembership)
	}
	if !isChange {
		d.addEvent("membership", SubjectGroup(g.ID), fmt.Sprintf("epoch %d: %s", g.Epoch, MembersText(g.Members)))
		return nil
	}
	succeeded := SameMembers(change.(ChangeMembership).Members, g.Members)
	d.endOperation(o, succeeded, fmt.Sprintf("the group is at epoch %d with %s", g.Epoch, MembersText(g.Members)))
	return nil
}

// prefer records which node an operator wants to lead.
func (d *draft) prefer(c Prefer) error {
	g, ok := d.Group(c.Group)
	if !ok {
		return Stalef("group %d does not exist", c.Group)
	}
	if !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == c.Node && !m.Learner }) {
		return Invalidf("node %d has no voting replica of group %d; the members (replica@node) are %s", phrase.Node(c.Node), c.Group, MembersText(g.Members))
	}
	if n, _ := d.Node(c.Node); n.State != shardmap.NodeUp {
		return Stalef("node %d cannot lead group %d: it is %v", phrase.Node(c.Node), c.Group, n.State)
	}
	if err := d.Maintenances.checkTarget(c.Node); err != nil {
		return err
	}
	if g.Preferred != c.Node {
		g.Preferred = c.Node
		d.putGroup(g)
	}
	reason := fmt.Sprintf("an operator wants it to lead group %d", g.ID)
	d.liftProbation(c.Node, reason)
	overruleVerdict(d, g, reason)
	d.addEvent("prefer-leader", SubjectGroup(g.ID), fmt.Sprintf("an operator wants node %d to lead", c.Node))
	return nil
}

func (d *draft) commitTransfer(o Operation, t TransferLeader) error {
	g, ok := d.Group(t.Group)
	if !ok || g.Epoch != t.Epoch {
		return Stalef("group %d is not at epoch %d any more", t.Group, t.Epoch)
	}
	if !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == t.To && !m.Learner }) {
		return Stalef("node %d has no voting replica of group %d", phrase.Node(t.To), t.Group)
	}
	if err := d.Maintenances.checkTarget(t.To); err != nil {
		return err
	}
	d.addPending(o)
	return nil
}

// commitChange gives the new replicas their IDs and assigns them to their nodes. From then on the shard map lists the
// replicas, and the nodes create them as learners.
func (d *draft) commitChange(o Operation, c ChangeMembership) error {
	g, ok := d.Group(c.Group)
	if !ok || g.Epoch != c.Epoch {
		return Stalef("group %d is not at epoch %d any more", c.Group, c.Epoch)
	}
	if err := d.checkMembers(g, c.Members); err != nil {
		return err
	}
	assigned := slices.Clone(g.Members)
	c.Added = 0
	members := slices.Clone(c.Members)
	for i := range members {
		if members[i].Replica != 0 {
			continue
		}
		g.LastReplica++
		members[i].Replica = g.LastReplica
		assigned = append(assigned, members[i])
		c.Added++
	}
	g.Members = SortedMembers(assigned)
	d.putGroup(g)
	c.Members = SortedMembers(members)
	o.Body = c
	d.addPending(o)
	return nil
}

// unassign withdraws the replicas that an abandoned change would have added, so that nodes need not run them. If the
// change takes effect after all, the method observe records these replicas again, with their field Gone set.
func (d *draft) unassign(c ChangeMembership) {
	g, ok := d.Group(c.Group)
	if !ok || c.Added == 0 || g.Epoch != c.Epoch || c.Added > len(c.Members) {
		return
	}
	added := c.Members[len(c.Members)-c.Added:]
	g.Members = slices.DeleteFunc(slices.Clone(g.Members), func(m shardmap.Member) bool {
		return slices.ContainsFunc(added, func(a shardmap.Member) bool { return a.Replica == m.Replica })
	})
	d.putGroup(g)
}

// MembersMax limits the voters and learners of a group. From feature level 8 on, the largest group has room for the
// learner that replaces one of its replicas.
func MembersMax(s *State) int {
	if s.Has(protocol.Level8) {
		return ReplicasMax + 1
	}
	return ReplicasMax
}

// checkReplicas refuses a number of replicas that is even, or leaves no room for the learner that replaces one.
func (s *State) checkReplicas(c Set) error {
	most := uint64(Choose(MembersMax(s) > ReplicasMax, ReplicasMax, ReplicasMax-2))
	if c.Name == SettingReplicas && (c.Number%2 == 0 || c.Number > most) {
		return Invalidf("replicas %d: want an odd number from 1 to %d", c.Number, most)
	}
	return nil
}

// checkMembers refuses a membership that has an unknown replica or node, two replicas on one node, a new replica that
// is not a learner, or no voter. It also refuses one that relies on nodes in maintenance.
func (d *draft) checkMembers(g Group, members []shardmap.Member) error {
	if limit := MembersMax(&d.State); len(members) > limit {
		return Invalidf("%d members of group %d: at most %d", len(members), g.ID, limit)
	}
	voters := 0
	for i, m := range members {
		n, ok := d.Node(m.Node)
		cannotJoin := m.Replica == 0 && n.State != shardmap.NodeUp
		if !ok || cannotJoin {
			return Stalef("node %d takes no replicas: it is %v", phrase.Node(m.Node), n.State)
		}
		if slices.ContainsFunc(members[:i], func(o shardmap.Member) bool { return o.Node == m.Node }) {
			return Invalidf("node %d twice in group %d", phrase.Node(m.Node), g.ID)
		}
		if m.Replica == 0 && !m.Learner {
			return Invalidf("the new replica at node %d must learn before it votes", phrase.Node(m.Node))
		}
		isSameReplica := func(o shardmap.Member) bool { return o.Replica == m.Replica && o.Node == m.Node }
		if m.Replica != 0 && !slices.ContainsFunc(g.Members, isSameReplica) {
			return Stalef("group %d has no replica %d at node %d", g.ID, m.Replica, phrase.Node(m.Node))
		}
		if m.Replica == 0 && slices.ContainsFunc(g.Members, func(o shardmap.Member) bool { return o.Node == m.Node }) {
			return Stalef("node %d has a replica of group %d", phrase.Node(m.Node), g.ID)
		}
		if !m.Learner {
			voters++
		}
	}
	if voters == 0 {
		return Invalidf("a membership of group %d without voters", g.ID)
	}
	return d.Maintenances.CheckChange(g, members)
}

// SortedMembers returns a copy of members, sorted by replica ID.
func SortedMembers(members []shardmap.Member) []shardmap.Member {
	sorted := slices.Clone(members)
	slices.SortFunc(sorted, func(a, b shardmap.Member) int { return cmp.Compare(a.Replica, b.Replica) })
	return sorted
}

// SameMembers reports whether two memberships have the same voters and learners. Both must be sorted by replica ID.
func SameMembers(a, b []shardmap.Member) bool {
	return slices.EqualFunc(a, b, func(a, b shardmap.Member) bool {
		return a.Replica == b.Replica && a.Node == b.Node && a.Learner == b.Learner
	})
}

func (d *draft) setPreferred(o Operation, b SetPreferred) error {
	g, ok := d.Group(b.Group)
	if !ok || !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == b.Node && !m.Learner }) {
		return Stalef("node %d has no voting replica of group %d", phrase.Node(b.Node), b.Group)
	}
	g.Preferred = b.Node
	d.putGroup(g)
	d.addOperationEvent(d.withID(o), b.Kind(), SubjectGroup(b.Group), fmt.Sprintf("node %d: %s", b.Node, o.Reason))
	return nil
}
