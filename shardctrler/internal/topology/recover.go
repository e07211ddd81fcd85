package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A recovery of the config group skips this many IDs of each kind, which is more than the lost part of the log can have
// assigned.
const (
	skippedNodeIDs  = 10_000
	skippedGroupIDs = 10_000
	// LostReplicas is the number of replica IDs that each group skips.
	LostReplicas   = 1 << 20
	skippedMoveIDs = 1 << 32
)

// takeOver continues the state under a new cluster ID after a recovery of the config group. It skips the IDs that the
// lost log entries may have assigned, and puts all data groups in doubt.
func (d *draft) takeOver(c TakeOver) error {
	switch {
	case d.ClusterID == c.ClusterID:
		return nil
	case d.ClusterID != c.From:
		return fmt.Errorf("%w: it was %s, this is %s", ErrOtherCluster, c.From, d.ClusterID)
	case c.ClusterID == "" || len(c.ClusterID) > textMax:
		return Invalidf("the cluster ID has %d bytes: want 1 to %d", len(c.ClusterID), textMax)
	}
	d.ClusterID = c.ClusterID
	d.endOperations("the config group has lost its majority, and goes on from an earlier state")
	d.Lost.Nodes = skipIDs(&d.LastNode, d.Lost.Nodes, skippedNodeIDs)
	d.Lost.Groups = skipIDs(&d.LastGroup, d.Lost.Groups, skippedGroupIDs)
	d.touched[recordKey{kind: recordLost}] = true
	for _, g := range slices.Clone(d.Groups) {
		g.LastReplica += LostReplicas
		if g.ID == raft.ConfigGroup {
			g.LastReplica = max(g.LastReplica, c.Floor)
		} else {
			d.putDoubt(Doubt{Group: g.ID, Members: true})
		}
		d.putGroup(g)
	}
	if config := d.Config(); config.Num != 0 {
		d.addConfig("the config group was recovered", d.ownersForNewConfig(), config.Pinned)
	}
	awaitNewerUsers(d)
	d.mapChanged()
	d.addEvent("recover-config", "cluster", fmt.Sprintf("an operator has the config group go on from one replica, as cluster %s; it was %s", c.ClusterID, c.From))
	return nil
}

// skipIDs adds count to the last assigned ID, and returns the range of skipped IDs. If earlier recoveries have skipped
// the range lost, the result extends that range.
func skipIDs[T ~uint64](last *T, lost Span, count uint64) Span {
	if lost == (Span{}) {
		lost.After = uint64(*last)
	}
	*last += T(count)
	lost.Through = uint64(*last)
	return lost
}

// endOperations ends all pending operations and active moves, because some of them may have ended in the lost part of
// the log. A move that its target knows of continues without the config group, and the groups' reports later show how
// it ended.
func (d *draft) endOperations(reason string) {
	lastEnded := d.LastOperation
	for _, m := range slices.Clone(d.Moves) {
		if !m.Active() {
			continue
		}
		lastEnded = min(lastEnded, m.ID-1)
		m.State, m.Ended = MoveCancelled, d.Time
		d.putMove(m)
		d.addMoveEvent(m, "move-forgotten", reason)
	}
	for _, o := range slices.Clone(d.Operations) {
		if b, ok := o.Body.(ChangeMembership); ok {
			d.unassign(b)
		}
		d.endOperation(o, false /* done */, reason)
	}
	lastSafeID := uint64(lastEnded)
	if d.Lost.Moves != (Span{}) {
		lastSafeID = min(lastSafeID, d.Lost.Moves.After)
	}
	d.LastOperation += skippedMoveIDs
	d.Lost.Moves = Span{After: lastSafeID, Through: uint64(d.LastOperation)}
}

func (d *draft) adoptGroup(c AdoptGroup) error {
	if _, known := d.Group(c.Group); known || !d.Lost.Groups.contains(uint64(c.Group)) {
		return nil
	}
	g := Group{ID: c.Group, Epoch: c.Epoch, Members: SortedMembers(c.Members)}
	d.addUnknownNodes(g.Members)
	g.LastReplica = LostReplicas
	for _, m := range g.Members {
		g.LastReplica = max(g.LastReplica, m.Replica+LostReplicas)
	}
	d.putGroup(g)
	d.putDoubt(Doubt{Group: g.ID, Members: true})
	d.addEvent("adopt-group", SubjectGroup(g.ID), fmt.Sprintf("it was made by what the config group has lost: replicas %s", MembersText(g.Members)))
	return nil
}

// addUnknownNodes adds placeholders for nodes that registered in the lost part of the log. They count as down until
// they register again.
func (d *draft) addUnknownNodes(members []shardmap.Member) {
	for _, m := range members {
		if _, known := d.Node(m.Node); !known && d.Lost.Nodes.contains(uint64(m.Node)) {
			d.putNode(Node{ID: m.Node, Registration: Registration{Name: fmt.Sprintf("node-%d-of-before", m.Node)}, State: shardmap.NodeDown, Since: d.Time})
		}
	}
}

// RecoverEpochs is how far the epoch of a recovered membership is above the last epoch that was reported. The lost
// replicas cannot have made that many membership changes.
const RecoverEpochs = 1 << 20

// recoverGroup records an operator's order to recover a group, as a pending Recover operation. It cannot check whether
// the group has really lost its majority, so the caller must ask the replicas first.
func (d *draft) recoverGroup(c RecoverGroup) error {
	g, ok := d.Group(c.Group)
	switch {
	case c.Group == raft.ConfigGroup:
		return Invalidf("group %d is the config group, and it has a majority: it needs no recovery", c.Group)
	case !ok:
		return Invalidf("there is no group %d; the groups are %s", c.Group, GroupsText(d.DataGroups()))
	case !g.Born:
		return Stalef("group %d has no data yet: remove it with `flotilla group remove %d`", c.Group, c.Group)
	case !d.IsUp(c.Node):
		return Stalef("node %d is not up", phrase.Node(c.Node))
	case !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == c.Node && m.Replica == c.Replica }):
		return Invalidf("node %d has no replica %d of group %d; the members (replica@node) are %s", phrase.Node(c.Node), c.Replica, g.ID, MembersText(g.Members))
	}
	lastEpoch := g.Epoch
	if o, pending := d.PendingFor(g.ID); pending {
		switch b := o.Body.(type) {
		case Recover:
			// This is a retry of the same order.
			if b.Node == c.Node && b.Replica == c.Replica {
				return nil
			}
			// The pending recovery either cannot be carried out, or was carried out before its node died too. The new
			// recovery must use a higher epoch than the pending one.
			lastEpoch = b.Epoch
		case ChangeMembership:
			d.unassign(b)
			g, _ = d.Group(g.ID)
		}
		d.endOperation(o, false /* done */, "the group is recovered")
	}
	d.addPending(Operation{At: d.Time, Decision: d.decision,
		Reason: fmt.Sprintf("an operator has group %d go on from replica %d at node %d alone, of %s", g.ID, c.Replica, c.Node, MembersText(g.Members)),
		Body:   Recover{Group: g.ID, Node: c.Node, Replica: c.Replica, Epoch: lastEpoch + RecoverEpochs, Floor: g.LastReplica + 1}})
	return nil
}

// CheckRecover returns the error with which a RecoverGroup would be refused now, or nil.
func (s *State) CheckRecover(c RecoverGroup) error {
	return newDraft(s, s.Applied+1, s.Time).recoverGroup(c)
}
