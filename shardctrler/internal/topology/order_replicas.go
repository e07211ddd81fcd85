package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Placement is what operators have decided about the replicas of a group: which ones are pinned to their nodes, and which
// learners are no longer wanted. The commands in this file change it, and the planner obeys it. It needs feature level 6.
type Placement struct {
	Group raft.GroupID
	// Pins has at most one pin for each node, and at most one that is pending.
	Pins []ReplicaPin
	// Abandoned is the highest ID of a learner whose drain, order or setting was undone. A learner up to this ID
	// becomes a voter only if the group lacks one, or if a new order asks for it.
	Abandoned raft.ReplicaID
	// Changed is the index of the entry that last changed the record. A change of the group's members that was planned
	// earlier is refused. The planner does not read it, and decisions do not store it.
	Changed raft.Index
}

// ReplicaPin is the goal of a MoveReplica. Balancing neither takes the replica from its node, nor gives the group a
// new one on the node From. The pin ends when its node is drained or loses the replica.
type ReplicaPin struct {
	Node, From raft.NodeID
	// Pending is true until the replica has moved.
	Pending bool
}

func (p Placement) key() recordKey { return recordKey{recordPlacement, uint64(p.Group)} }

// Pending returns the pin whose replica has yet to move.
func (p Placement) Pending() (ReplicaPin, bool) {
	i := slices.IndexFunc(p.Pins, func(pin ReplicaPin) bool { return pin.Pending })
	if i < 0 {
		return ReplicaPin{}, false
	}
	return p.Pins[i], true
}

// abandoningLearners returns the placement in which the present learners of the group replace nobody.
func (p Placement) abandoningLearners(g Group) Placement {
	p.Abandoned = g.LastReplica
	return p
}

// abandonLearners ends the copies that a higher number of replicas has caused. Those that a group needs go on.
func abandonLearners(d *draft) {
	for _, g := range d.DataGroups() {
		d.Placement(g.ID).abandoningLearners(g).store(d, Placement{})
	}
}

// withoutPins returns the placement without the selected pins. It abandons the copy of a pending one.
func (p Placement) withoutPins(g Group, isSelected func(ReplicaPin) bool) Placement {
	if pin, isPending := p.Pending(); isPending && isSelected(pin) {
		p = p.abandoningLearners(g)
	}
	p.Pins = slices.DeleteFunc(slices.Clone(p.Pins), isSelected)
	if len(p.Pins) == 0 {
		p.Pins = nil
	}
	return p
}

// withMembers returns the placement after the members of the group have changed. A pending order ends as soon as one of
// its two nodes has changed, even if a repair has made that change.
func (p Placement) withMembers(g Group) Placement {
	if order, isPending := p.Pending(); isPending && hasVoter(g, order.Node) {
		p = p.withoutPins(g, func(pin ReplicaPin) bool { return pin.Node == order.From })
	}
	p = p.withoutPins(g, func(pin ReplicaPin) bool {
		mayYetMove := pin.Pending && hasVoter(g, pin.From)
		return !hasVoter(g, pin.Node) && !mayYetMove
	})
	for i, pin := range p.Pins {
		p.Pins[i].Pending = !hasVoter(g, pin.Node)
	}
	return p
}

// store writes the placement into the draft if it differs from the earlier one, and reports whether it does.
func (p Placement) store(d *draft, earlier Placement) bool {
	if p.Abandoned == earlier.Abandoned && slices.Equal(p.Pins, earlier.Pins) {
		return false
	}
	p.Changed = d.Applied
	put(d, &d.Placements, p)
	return true
}

// dropPins ends the pins on a node that is being drained or removed.
func (n Node) dropPins(d *draft) {
	for _, p := range d.Placements {
		g, _ := d.Group(p.Group)
		p.withoutPins(g, func(pin ReplicaPin) bool { return pin.Node == n.ID }).store(d, p)
	}
}

func hasVoter(g Group, node raft.NodeID) bool {
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == node && !m.Learner })
}

// checkPlacement refuses a change of members that was planned without knowing the latest orders on its group.
func (c Commit) checkPlacement(s *State, o Operation) error {
	change, isChange := o.Body.(ChangeMembership)
	if isChange && c.Applied != 0 && s.Placement(change.Group).Changed > c.Applied {
		return Stalef("an order on the replicas of group %d is newer than the plan", change.Group)
	}
	return nil
}

// MoveReplica moves the replica of a group from one node to another, and pins it there. If the group has a voter on the
// node To and none on the node From, it only pins that voter. It ends an earlier order that wants the opposite, so
// swapping From and To undoes a move that has not ended. Its result is nil.
type MoveReplica struct {
	Group    raft.GroupID
	From, To raft.NodeID
}

func (MoveReplica) tag() byte { return tagMoveReplica }

func (c MoveReplica) text() string {
	return fmt.Sprintf("group move-replica %d %d %d", c.Group, c.From, c.To)
}

// Check returns the error with which the order would be refused now, or nil.
func (c MoveReplica) Check(s *State) error {
	g, exists := s.Group(c.Group)
	to, isKnown := s.Node(c.To)
	pending, isPending := s.Placement(c.Group).Pending()
	switch {
	case !exists:
		return Invalidf("there is no group %d; the groups are %s", c.Group, GroupsText(s.Groups))
	case !isKnown || to.State == shardmap.NodeRemoved:
		return Invalidf("there is no node %d", phrase.Node(c.To))
	case c.From == c.To:
		return Invalidf("node %d is both the source and the target", phrase.Node(c.To))
	case g.Leaving:
		return Stalef("group %d is being removed", g.ID)
	case !g.Born:
		return Stalef("group %d is being created: try again when it has a leader", g.ID)
	case to.Drain:
		return Stalef("node %d is being drained, and takes no replicas", phrase.Node(c.To))
	case hasVoter(g, c.To) && hasVoter(g, c.From):
		return Stalef("node %d has a replica of group %d already; the members (replica@node) are %s", phrase.Node(c.To), g.ID, MembersText(g.Members))
	case hasVoter(g, c.To) && c.isTargetLeaving(s):
		return Stalef("node %d is just giving up its replica of group %d: try again in a few seconds", phrase.Node(c.To), g.ID)
	case hasVoter(g, c.To), isPending && pending.From == c.From && pending.Node == c.To:
		return nil
	case !hasVoter(g, c.From):
		return Stalef("node %d has no voting replica of group %d; the members (replica@node) are %s", phrase.Node(c.From), g.ID, MembersText(g.Members))
	case s.Maintenances.Has(c.To):
		return s.Maintenances.checkTarget(c.To)
	case to.State != shardmap.NodeUp:
		return Stalef("node %d takes no replicas: it is %v", phrase.Node(c.To), to.State)
	case isPending && pending.From != c.From:
		return Stalef("a replica of group %d is still moving from node %d to node %d: wait for it, or run `flotilla group unpin %d`",
			g.ID, phrase.Node(pending.From), phrase.Node(pending.Node), g.ID)
	}
	return c.CheckZones(s, g)
}

// isTargetLeaving reports whether a pending operation removes the replica on the node To. Nothing can stop that anymore.
func (c MoveReplica) isTargetLeaving(s *State) bool {
	pending, _ := s.PendingFor(c.Group)
	change, isChange := pending.Body.(ChangeMembership)
	return isChange && !hasVoter(Group{Members: change.Members}, c.To)
}

func (c MoveReplica) applyTo(d *draft) any {
	if err := c.Check(&d.State); err != nil {
		return err
	}
	g, _ := d.Group(c.Group)
	before, pin := d.Placement(g.ID), ReplicaPin{Node: c.To, From: c.From, Pending: !hasVoter(g, c.To)}
	if pending, _ := before.Pending(); slices.Contains(before.Pins, pin) && pending.From != c.To {
		return nil
	}
	// The pin on the node From lasts until the replica has moved, because the order may be cancelled.
	keepsSource := pin.Pending && d.Has(protocol.Level7)
	after := before.withoutPins(g, func(old ReplicaPin) bool {
		isReplaced := pin.Pending && old.Pending
		isContradicted := (old.Node == c.From && !keepsSource) || (old.Pending && old.From == c.To)
		return old.Node == c.To || isReplaced || isContradicted
	})
	after.Pins = append(after.Pins, pin)
	after.store(d, before)
	d.addEvent("move-replica", SubjectGroup(g.ID), fmt.Sprintf("an operator wants its replica on node %d instead of node %d", c.To, c.From))
	return nil
}

// UnpinReplicas leaves the replicas of a group to the planner again. It ends the copy of a replica that has not moved
// yet. Its result is nil.
type UnpinReplicas struct{ Group raft.GroupID }

func (UnpinReplicas) tag() byte { return tagUnpinReplicas }

func (c UnpinReplicas) text() string { return fmt.Sprintf("group unpin %d", c.Group) }

func (c UnpinReplicas) applyTo(d *draft) any {
	g, exists := d.Group(c.Group)
	if !exists {
		return Invalidf("there is no group %d; the groups are %s", c.Group, GroupsText(d.Groups))
	}
	before := d.Placement(g.ID)
	if before.withoutPins(g, func(ReplicaPin) bool { return true }).store(d, before) {
		d.addEvent("unpin", SubjectGroup(g.ID), "an operator wants its replicas pinned no more")
	}
	return nil
}
