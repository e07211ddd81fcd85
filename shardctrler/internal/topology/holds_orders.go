package topology

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file has the commands with which operators pause, resume and cancel copies: moves of shards, and transfers of new
// replicas. They change State.Holds, which the planner obeys. They need feature level 6. The result of each is nil.

// PauseMoves pauses all copies except repairs, on an operator's request. If they are already paused, it replaces the
// end of the pause.
type PauseMoves struct {
	// For is how long the pause lasts. Zero means until ResumeMoves.
	For time.Duration
}

// ResumeMoves ends the pause and all cancellations, on an operator's request.
type ResumeMoves struct{}

// CancelAllMoves cancels every move of a shard that has not been handed off, on an operator's request. It makes at most
// one config. The planner then removes the learners that repair nothing. It plans none of this work again for a while.
type CancelAllMoves struct {
	// For is how long the work stays cancelled. Zero means CancelledFor.
	For time.Duration
}

// ExpireHolds ends the pause, the cancellations and the maintenances whose time is up. The leader of the config group
// proposes it.
type ExpireHolds struct {
	// Now is the leader's time, in Unix milliseconds. The entry's time stamp counts instead if it is later.
	Now int64
}

func (PauseMoves) tag() byte     { return tagPauseMoves }
func (ResumeMoves) tag() byte    { return tagResumeMoves }
func (CancelAllMoves) tag() byte { return tagCancelAllMoves }
func (ExpireHolds) tag() byte    { return tagExpireHolds }

// ErrNoHoldsYet refuses the commands in this file below feature level 6. The leader must not propose them there,
// because nodes of earlier releases would halt on them.
var ErrNoHoldsYet = Stalef("pausing moves and cancelling all of them need feature level 6: " +
	"upgrade all nodes to release 0.6.0 or later, and run flotilla upgrade finish")

// Limits of the time that an operator may name for a pause or a cancellation.
const (
	holdTimeMin = time.Second
	holdTimeMax = 365 * day
)

func checkHoldTime(d time.Duration) error {
	if d != 0 && (d < holdTimeMin || d > holdTimeMax) {
		return Invalidf("a time of %v: want %v to %s", d, holdTimeMin, periodText(holdTimeMax))
	}
	return nil
}

// holdsDraft is the Holds of a draft while one command changes them. The method save stores them in the draft.
type holdsDraft struct {
	Holds
	d *draft
}

func editHolds(d *draft) *holdsDraft { return &holdsDraft{d.Holds, d} }

func (h *holdsDraft) save() {
	h.d.Holds = h.Holds
	h.d.touched[recordKey{kind: recordHolds}] = true
	h.d.mapChanged()
}

// apply applies one of the commands in this file.
func (h *holdsDraft) apply(c Command) (err error) {
	if !h.d.Has(protocol.Level6) {
		return ErrNoHoldsYet
	}
	switch c := c.(type) {
	case PauseMoves:
		err = h.pause(c)
	case ResumeMoves:
		h.resume()
	case CancelAllMoves:
		err = h.cancelAll(c)
	case ExpireHolds:
		h.expire(max(c.Now, h.d.Time))
	}
	return err
}

// extended returns a period that ends after the given time from now, or never if that time is 0. It keeps the beginning
// of the period p if that is on.
func (h *holdsDraft) extended(p shardmap.Period, length time.Duration) shardmap.Period {
	next := shardmap.Period{Since: cmp.Or(p.Since, h.d.Time, 1), User: h.d.author}
	if length != 0 {
		next.Until = h.d.Time + length.Milliseconds()
	}
	return next
}

func (h *holdsDraft) pause(c PauseMoves) error {
	if err := checkHoldTime(c.For); err != nil {
		return err
	}
	next := h.extended(h.Pause, c.For)
	if h.Pause.IsOn() && next.Until == h.Pause.Until {
		return nil
	}
	h.Pause = next
	h.save()
	h.d.addEvent("pause-moves", "cluster", "an operator pauses all copies except repairs, until "+
		cmp.Or(TimeText(next.Until), "`flotilla move resume`"))
	return nil
}

func (h *holdsDraft) resume() {
	if !h.Pause.IsOn() && !h.Cancellation.IsOn() && len(h.Spared) == 0 {
		return
	}
	h.Holds = Holds{Moves: h.Moves, Replicas: h.Replicas}
	h.save()
	h.d.addEvent("resume-moves", "cluster", "an operator lets all copies run again")
}

func (h *holdsDraft) expire(now int64) {
	isOver := func(until int64) bool { return until != 0 && until <= now }
	if !isOver(h.NextExpiry()) {
		return
	}
	if isOver(h.Pause.Until) {
		h.Pause = shardmap.Period{}
		h.d.addEvent("resume-moves", "cluster", "the time of the pause is up")
	}
	if isOver(h.Cancellation.Until) {
		h.Holds.EndCancellation()
		h.d.addEvent("resume-moves", "cluster", "the time of the cancellation is up: the planner may order its copies again")
	}
	h.Spared = Without(h.Spared, func(s SparedShard) bool { return isOver(s.Until) })
	h.save()
}

func (h *holdsDraft) cancelAll(c CancelAllMoves) error {
	if err := checkHoldTime(c.For); err != nil {
		return err
	}
	h.Cancellation, h.Drains = h.extended(h.Cancellation, cmp.Or(c.For, CancelledFor)), nil
	h.CancelsMoreReplicas = true
	for _, n := range h.d.Nodes {
		if n.Drain && n.State != shardmap.NodeRemoved {
			h.Drains = append(h.Drains, n.ID)
		}
	}
	h.save()
	for _, p := range h.d.Placements {
		g, _ := h.d.Group(p.Group)
		p.withoutPins(g, func(pin ReplicaPin) bool { return pin.Pending }).store(h.d, p)
	}
	const reason = "an operator cancels all copies except repairs"
	shards := h.withdrawMoves(reason, func(shard shardmap.ShardID, _ Move) raft.GroupID { return h.d.Shards[shard].Group })
	h.d.addEvent("cancel-moves", "cluster", fmt.Sprintf("%s, until %s: %d shards stay where they are",
		reason, TimeText(h.Cancellation.Until), shards))
	return nil
}

// withdrawBalancing cancels the planner's moves that have not begun, when an operator turns balancing off.
func (h *holdsDraft) withdrawBalancing() {
	config := h.d.Config()
	if !config.Balancing {
		return
	}
	const reason = "an operator turns balancing off"
	shards := h.withdrawMoves(reason, func(shard shardmap.ShardID, m Move) raft.GroupID {
		switch _, isPinned := slices.BinarySearch(config.Pinned, shard); {
		case isPinned || m.Cancel:
			return 0
		case m.Begun:
			return m.To
		}
		return h.d.Shards[shard].Group
	})
	if shards > 0 {
		h.d.addEvent("cancel-moves", "cluster", fmt.Sprintf("%s: %d shards whose moves have not begun stay where they are", reason, shards))
	}
}

// withdrawMoves makes a config that assigns each shard to the group that the function destination returns, and cancels
// the moves that lead elsewhere. It returns the number of shards that this changes. That function gets the shard's
// active move, or the zero value, and returns 0 to leave the shard alone. A group that keeps a shard is no longer
// removed.
func (h *holdsDraft) withdrawMoves(reason string, destination func(shardmap.ShardID, Move) raft.GroupID) (count int) {
	d := h.d
	owners, moving, missing := slices.Clone(d.Owners()), d.MovingShards(), d.MissingShards()
	losesPin := make(map[shardmap.ShardID]bool)
	for i := range owners {
		shard := shardmap.ShardID(i)
		m, isMoving := moving[shard]
		g, exists := d.Group(destination(shard, m))
		leadsElsewhere := isMoving && m.State == MoveOrdered && !m.Cancel && m.To != g.ID
		if !exists || missing[shard] || (owners[i] == g.ID && !leadsElsewhere) {
			continue
		}
		count++
		if isMoving && d.Has(protocol.Level7) {
			m.Pinned = isPinnedInPlace(&d.State, shard)
			d.putMove(m)
		}
		losesPin[shard] = owners[i] != g.ID && !m.Pinned
		owners[i] = g.ID
		h.keepGroup(g, reason)
		if leadsElsewhere {
			// The new config ends the moves that have not begun.
			m.Cancel = true
			d.putMove(m)
		}
	}
	if count > 0 {
		d.addConfig(reason, owners, Without(d.Config().Pinned, func(s shardmap.ShardID) bool { return losesPin[s] }))
	}
	return count
}

// keepGroup ends the removal of a group, if it is being removed.
func (h *holdsDraft) keepGroup(g Group, reason string) {
	if g.Leaving {
		g.Leaving = false
		h.d.putGroup(g)
		h.d.addEvent("keep-group", SubjectGroup(g.ID), reason+": the group is no longer removed")
	}
}

// spareShard keeps the planner from ordering a cancelled move again.
func (h *holdsDraft) spareShard(shard shardmap.ShardID) {
	if h.d.Has(protocol.Level6) {
		h.spare(shard, h.d.Time+CancelledFor.Milliseconds())
		h.save()
	}
}

// renewDrain lets the copies of a cancelled drain run, because an operator has ordered that drain again.
func (h *holdsDraft) renewDrain(node raft.NodeID) {
	if h.CancelsDrain(node) {
		h.Drains = Without(h.Drains, func(id raft.NodeID) bool { return id == node })
		h.save()
		h.d.addEvent("resume-moves", SubjectNode(node), "an operator orders the cancelled drain again")
	}
}

// renewReplicas lets groups get the replicas that they lack, because an operator has ordered their number after the
// cancellation.
func (h *holdsDraft) renewReplicas() {
	if h.CancelsMoreReplicas {
		h.CancelsMoreReplicas = false
		h.save()
		h.d.addEvent("resume-moves", "cluster", "an operator sets the number of replicas, so its copies may run")
	}
}

// commit applies a HoldCopies.
func (h *holdsDraft) commit(o Operation, b HoldCopies) error {
	if !h.d.Has(protocol.Level6) {
		return Invalidf("%s needs feature level %d", b.Kind(), protocol.Level6)
	}
	changed := b.applyTo(&h.Holds, &h.d.State)
	if len(changed) == 0 {
		return Stalef("the copies have ended, or already have these marks")
	}
	h.save()
	o = h.d.withID(o)
	for _, e := range changed {
		h.d.addOperationEvent(o, b.Kind(), e.Subject, e.Reason+": "+o.Reason)
	}
	return nil
}

// cancelMovesInDoubt cancels the moves of unsettled groups that have not begun. A recovered group stays in doubt until
// its moves have ended, so those would keep it in doubt for a whole pause. The planner orders them again later.
func (h *holdsDraft) cancelMovesInDoubt() {
	d := h.d
	for _, m := range d.Moves {
		if m.Active() && !m.Begun && (d.Unsettled(m.From) || d.Unsettled(m.To)) {
			m.State, m.Ended = MoveCancelled, d.Time
			d.putMove(m)
			d.addMoveEvent(m, "move-cancelled", "one of its groups must settle after a recovery; the planner orders it again")
		}
	}
}

// tidy cancels the paused moves that delay a recovery, and forgets the copies and drains that the entry has ended.
func (h *holdsDraft) tidy() {
	if h.Pause.IsOn() && len(h.d.Doubts) > 0 {
		h.cancelMovesInDoubt()
	}
	if h.dropEnded(&h.d.State) {
		h.save()
	}
}

// clocksSetBack adjusts the times after the clocks were corrected by the given amount.
func (h *holdsDraft) clocksSetBack(aheadMs int64) {
	if !h.isZero() {
		h.setBack(h.d.Time, aheadMs)
		h.save()
	}
}
