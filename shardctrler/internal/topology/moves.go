package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file keeps the config group's record of each move of a shard to another group: it creates the move, applies
// operators' orders on it, and records the progress that the target reports. At the hand-off, the source stops serving the
// shard, and the move can no longer be cancelled. A pinned shard is one that an operator has placed.

const (
	// movesKept is how many ended moves stay in the state. The oldest is deleted first.
	movesKept = 1_000
	// MovesMax limits the active moves of the planner. It plans more when some have ended. From feature level 6 on, it
	// also plans any move that can begin at once.
	MovesMax = 256
	// ActiveMovesMax limits all active moves, including those of operators. Further orders are refused.
	ActiveMovesMax = 4_096
	// MovesPerGroup limits the running moves out of a group, and separately those into it. From feature level 6 on, it
	// does not count the moves of small shards.
	MovesPerGroup = 2
	// MovesPerNode is like MovesPerGroup, but counts together all groups that have the same preferred leader. Stalled
	// moves do not count. From feature level 6 on, ObservedNode.MovesMax replaces it.
	MovesPerNode = 6
	// MovesAtOnce limits the running moves in the whole cluster. Stalled moves do not count. From feature level 6 on,
	// it is the lowest default of Observed.CopiesMax.
	MovesAtOnce = 32
)

// MoveEnd is one side of a move. It identifies a group or node as the source or the target of moves.
type MoveEnd struct {
	ID       uint64
	IsTarget bool
}

// LeaderEnd returns the key under which the moves of a group's preferred leader are counted. Its id is 0 if the group
// has no preferred leader.
func LeaderEnd(s *State, id raft.GroupID, isTarget bool) MoveEnd {
	g, _ := s.Group(id)
	return MoveEnd{uint64(g.Preferred), isTarget}
}

// deleteOldMoves deletes the oldest ended moves beyond the limit.
func (d *draft) deleteOldMoves() {
	ended := 0
	for i := range d.Moves {
		if !d.Moves[i].Active() {
			ended++
		}
	}
	for ; ended > movesKept; ended-- {
		i := slices.IndexFunc(d.Moves, func(m Move) bool { return !m.Active() })
		remove(d, &d.Moves, d.Moves[i].ID)
	}
}

func (d *draft) orderMove(c OrderMove) (Ordered, error) {
	if c.To == 0 {
		return d.unpin(c.Shard)
	}
	if m, moving := d.MoveOfShard(c.Shard); moving && m.To == c.To && !m.Cancel && d.Owners()[c.Shard] == c.To {
		if _, pinned := slices.BinarySearch(d.Config().Pinned, c.Shard); pinned {
			// This is a retry. The first response may have been lost.
			return Ordered{Move: m.ID, Config: d.Config().Num}, nil
		}
	}
	if err := d.checkOrderedMove(c); err != nil {
		return Ordered{}, err
	}
	reason := fmt.Sprintf("an operator wants shard %d at group %d", c.Shard, c.To)
	config := d.Config()
	if _, pinned := slices.BinarySearch(config.Pinned, c.Shard); pinned && config.Owners[c.Shard] == c.To && d.Shards[c.Shard].Group == c.To {
		return Ordered{Config: config.Num}, nil
	}
	owners := slices.Clone(d.Owners())
	owners[c.Shard] = c.To
	d.addConfig(reason, owners, withShard(config.Pinned, c.Shard))
	MoveShards{Shards: []Reassigned{Reassigned(c)}}.supersede(d)
	ordered := Ordered{Config: d.Config().Num}
	if assignment := d.Shards[c.Shard]; assignment.Group != c.To {
		_, pinned := slices.BinarySearch(config.Pinned, c.Shard)
		ordered.Move = d.startMove(StartMove{Shard: c.Shard, From: assignment.Group, To: c.To, Generation: assignment.Generation}, reason, pinned)
	} else {
		d.addEvent("move", SubjectShard(c.Shard), reason+": it is there, and stays")
	}
	return ordered, nil
}

// unpin allows the planner to move a shard again.
func (d *draft) unpin(shard shardmap.ShardID) (Ordered, error) {
	config := d.Config()
	if uint64(shard) >= uint64(len(d.Shards)) {
		return Ordered{}, Invalidf("there is no shard %d: the shards are 0 to %d", shard, len(d.Shards)-1)
	}
	MoveShards{Shards: []Reassigned{{Shard: shard}}}.supersede(d)
	if remaining := withoutShard(config.Pinned, shard); len(remaining) < len(config.Pinned) {
		reason := fmt.Sprintf("an operator wants shard %d pinned no more", shard)
		d.addConfig(reason, d.ownersForNewConfig(), remaining)
		d.addEvent("unpin", SubjectShard(shard), reason)
	}
	return Ordered{Config: d.Config().Num}, nil
}

// checkOrderedMove refuses an impossible move. The error says what the operator can do instead.
func (d *draft) checkOrderedMove(c OrderMove) error {
	if len(d.Configs) == 0 {
		return Stalef("the cluster has no groups yet: they are created when enough nodes are up")
	}
	if uint64(c.Shard) >= uint64(len(d.Shards)) {
		return Invalidf("there is no shard %d: the shards are 0 to %d", c.Shard, len(d.Shards)-1)
	}
	if err := Reassigned(c).checkMovable(&d.State, d.MissingShards()); err != nil {
		return err
	}
	if m, moving := d.MoveOfShard(c.Shard); moving {
		if m.State == MoveServed {
			return Stalef("shard %d has just moved to group %d, and move %d is still being verified: wait for it with `flotilla move wait %d`", c.Shard, m.To, m.ID, m.ID)
		}
		return Stalef("shard %d is moving from group %d to group %d: wait with `flotilla move wait %d`, or cancel with `flotilla move cancel %d`",
			c.Shard, m.From, m.To, m.ID, m.ID)
	}
	if d.Shards[c.Shard].Group == c.To && d.Owners()[c.Shard] == c.To && !d.Has(protocol.Level6) {
		return Invalidf("shard %d is already in group %d; the other groups are %s", c.Shard, c.To, d.otherTargetsText(c.To))
	}
	active := 0
	for i := range d.Moves {
		if d.Moves[i].Active() {
			active++
		}
	}
	if active >= ActiveMovesMax {
		return Stalef("%d moves are under way, which is the limit: wait for some with `flotilla move wait`", active)
	}
	return nil
}

// Check returns the error with which the move of a shard would be refused now, or nil.
func (c OrderMove) Check(s *State) error {
	return newDraft(s, s.Applied+1, s.Time).checkOrderedMove(c)
}

// startMove creates a move. The argument wasPinned says whether the shard was pinned to its source.
func (d *draft) startMove(s StartMove, reason string, wasPinned bool) OperationID {
	m := Move{ID: d.nextOperation(), Shard: s.Shard, From: s.From, To: s.To, Generation: s.Generation,
		Reason: Clip(reason), Decision: d.decision, Started: d.Time, Bytes: -1, Pinned: wasPinned}
	d.putMove(m)
	d.addMoveEvent(m, "move", reason)
	return m.ID
}

// commitMove creates a planned move.
func (d *draft) commitMove(o Operation, s StartMove) error {
	if uint64(s.Shard) >= uint64(len(d.Shards)) || len(d.Configs) == 0 {
		return Stalef("there is no shard %d", s.Shard)
	}
	if assignment := d.Shards[s.Shard]; assignment.Group != s.From || assignment.Generation != s.Generation || d.Owners()[s.Shard] != s.To || s.From == s.To {
		return Stalef("shard %d is at group %d in generation %d", s.Shard, assignment.Group, assignment.Generation)
	}
	if g, ok := d.Group(s.To); !ok || !g.Born {
		return Stalef("group %d takes no shards", s.To)
	}
	if m, moving := d.MoveOfShard(s.Shard); moving {
		return Stalef("shard %d is in move %d", s.Shard, m.ID)
	}
	d.startMove(s, o.Reason, false /* wasPinned */)
	return nil
}

func (d *draft) cancelMove(c CancelMove) error {
	m, ok := d.Move(c.Move)
	switch {
	case !ok:
		return Invalidf("there is no move %d, or it ended long ago and is no longer stored", c.Move)
	case m.State == MoveServed:
		return Stalef("it is too late to cancel move %d: shard %d is already served by group %d. To move it back, wait until it is verified, then run `flotilla shard move %d %d`", m.ID, m.Shard, m.To, m.Shard, m.From)
	case m.isInterrupted(&d.State) && d.Owners()[m.Shard] == m.To:
		// The shard is still assigned to the target, so the planner would move it again.
		if !m.Active() && (d.Unsettled(m.From) || d.Unsettled(m.To)) {
			// The groups may have finished a move that the config group has forgotten.
			return Stalef("the groups of move %d are still being checked after a recovery: try again in a moment", m.ID)
		}
		if err := m.checkNotRepeated(&d.State); err != nil {
			return err
		}
	case m.State == MoveCancelled || m.Cancel:
		return nil
	case !m.Active():
		return Stalef("move %d has already ended (%v). To move the shard back, run `flotilla shard move %d %d`", m.ID, m.State, m.Shard, m.From)
	}
	if g, ok := d.Group(m.From); !ok || g.Leaving {
		return Stalef("group %d is being removed: shard %d cannot stay there", m.From, m.Shard)
	}
	m.Cancel, m.Yielded = true, false
	if d.Has(protocol.Level7) {
		m.Pinned = isPinnedInPlace(&d.State, m.Shard)
	}
	if m.Active() && !m.Begun {
		// The groups do not know of the move yet, so it can end at once.
		m.State, m.Ended = MoveCancelled, d.Time
	}
	d.putMove(m)
	reason := fmt.Sprintf("an operator wants move %d cancelled: shard %d stays at group %d", m.ID, m.Shard, m.From)
	config := d.Config()
	owners, pinned := slices.Clone(d.Owners()), config.Pinned
	owners[m.Shard] = m.From
	if !m.Pinned {
		pinned = withoutShard(pinned, m.Shard)
	}
	d.addConfig(reason, owners, pinned)
	editHolds(d).spareShard(m.Shard)
	d.addEvent("cancel-move", SubjectShard(m.Shard), reason)
	return nil
}

// isInterrupted reports whether the cluster has cancelled a move by itself, such as for a repair, after a long hold, or
// in a recovery. Releases before level 6 ignore the cancellation of such a move.
func (m Move) isInterrupted(s *State) bool {
	hasEndedUnasked := m.State == MoveCancelled && !m.Cancel
	return m.Yielded || (hasEndedUnasked && s.Has(protocol.Level6))
}

// checkNotRepeated refuses the cancellation of an interrupted move, if another move or order has taken its place.
func (m Move) checkNotRepeated(s *State) error {
	if next, moving := s.MoveOfShard(m.Shard); moving && next.ID != m.ID {
		return Stalef("move %d was interrupted, and move %d has taken its place: run `flotilla move cancel %[2]d`", m.ID, next.ID)
	}
	if now := s.Shards[m.Shard]; now.Group != m.From || now.Generation != m.Generation {
		return Stalef("move %d has ended, and shard %d has moved since. To move it back, run `flotilla shard move %[2]d %d`", m.ID, m.Shard, m.From)
	}
	if m.superseded {
		return Stalef("move %d was interrupted, and a newer order has named shard %d. To keep the shard where it is, run `flotilla shard move %[2]d %d`", m.ID, m.Shard, m.From)
	}
	return nil
}

func (d *draft) finishMove(c FinishMove) error {
	m, ok := d.Move(c.Move)
	switch {
	case !ok:
		return Invalidf("there is no move %d, or it ended long ago and is no longer stored", c.Move)
	case m.Forced || m.State == MoveDone:
		return nil
	case !m.Active():
		return Stalef("move %d has already ended (%v)", m.ID, m.State)
	case m.State != MoveServed:
		return Stalef("group %d does not serve shard %d yet: wait for the move, or run `flotilla move cancel %d`",
			m.To, m.Shard, m.ID)
	}
	m.Forced = true
	d.putMove(m)
	d.addMoveEvent(m, "finish-move", "an operator has allowed the old copies to be deleted without a comparison")
	return nil
}

// reportMove records the progress of a move.
func (d *draft) reportMove(c ReportMove) error {
	m, ok := d.Move(c.Move)
	if !ok || !m.Active() || c.State == MoveOrdered || c.State == m.State {
		return nil
	}
	if _, inDoubt := d.doubt(m.To); inDoubt && m.State == MoveServed && c.State != MoveDone {
		// The target was recovered from a state before the move.
		m.State, m.Ended = MoveFailed, d.Time
		d.putMove(m)
		d.addMoveEvent(m, "move-failed", fmt.Sprintf("group %d has lost the shard again", m.To))
		return nil
	}
	if m.State == MoveServed && c.State != MoveDone {
		return Invalidf("move %d cannot be %v: it is %v", m.ID, c.State, m.State)
	}
	// The pause is the time in which no group served the shard. A new leader of the target has seen only its end, so
	// keep the longest pause that was reported.
	m.Pause = max(m.Pause, c.Pause)
	if c.Bytes >= 0 {
		m.Bytes = c.Bytes
	}
	if m.State == MoveOrdered && (c.State == MoveServed || c.State == MoveDone) {
		d.recordHandOff(m)
	}
	if c.State == MoveFailed {
		d.setOwner(m.Shard, shardmap.Assignment{Group: m.From, Generation: m.Generation + 2})
		d.keepAt(m, m.From, fmt.Sprintf("group %d has refused its copy of shard %d three times: it stays at group %d", m.To, m.Shard, m.From))
	}
	m.State, m.Stalled = c.State, false
	if !m.Active() {
		m.Ended = d.Time
	}
	d.putMove(m)
	text := fmt.Sprintf("pause %d us, %d bytes", m.Pause, m.Bytes)
	if m.State == MoveCancelled && !m.Cancel && d.Holds.HasMove(m.ID) {
		text = "it was held too long, or clients have changed too much meanwhile; the planner orders it again"
	} else if m.State == MoveCancelled && !m.Cancel && d.Has(protocol.Level7) {
		text = "its groups have ended it, such as for a large clear; the planner orders it again"
	}
	d.addMoveEvent(m, "move-"+m.State.String(), text)
	return nil
}

// stallMove records whether a move makes progress.
func (d *draft) stallMove(c StallMove) error {
	m, ok := d.Move(c.Move)
	if !ok || !m.Active() || !m.Begun || m.Stalled == c.Stalled {
		return nil
	}
	m.Stalled = c.Stalled
	d.putMove(m)
	if c.Stalled {
		d.addMoveEvent(m, "move-stalled", fmt.Sprintf("no progress for %v", StalledAfter))
	} else {
		d.addMoveEvent(m, "move-goes-on", "it makes progress again")
	}
	return nil
}

// recordHandOff records that the target serves the shard.
func (d *draft) recordHandOff(m Move) {
	d.setOwner(m.Shard, shardmap.Assignment{Group: m.To, Generation: m.Generation + 1})
	if m.Cancel {
		d.keepAt(m, m.To, fmt.Sprintf("the wish to cancel move %d came after the hand-off: shard %d is at group %d", m.ID, m.Shard, m.To))
	}
}

// keepAt makes a config that assigns a shard to the group where it has ended up, unless that group is being removed.
func (d *draft) keepAt(m Move, group raft.GroupID, reason string) {
	config := d.Config()
	if g, ok := d.Group(group); !ok || g.Leaving || d.Owners()[m.Shard] == group {
		return
	}
	if d.Has(protocol.Level6) && m.isOverruled(config) {
		return
	}
	owners := slices.Clone(d.Owners())
	owners[m.Shard] = group
	pinned := config.Pinned
	if group == m.From && d.Has(protocol.Level7) {
		// The pin was for the target.
		pinned = withoutShard(pinned, m.Shard)
	}
	d.addConfig(reason, owners, pinned)
	d.addMoveEvent(m, "keep-shard", reason)
}

// withoutShard returns a copy of a list of shards without the given shard.
func withoutShard(shards []shardmap.ShardID, shard shardmap.ShardID) []shardmap.ShardID {
	return slices.DeleteFunc(slices.Clone(shards), func(s shardmap.ShardID) bool { return s == shard })
}

// withShard returns a sorted list of shards with the given shard added.
func withShard(shards []shardmap.ShardID, shard shardmap.ShardID) []shardmap.ShardID {
	i, found := slices.BinarySearch(shards, shard)
	if found {
		return shards
	}
	return slices.Insert(slices.Clone(shards), i, shard)
}
