package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file applies MoveShards, an operator's command (order) that assigns shards to groups and pins them, so that the
// planner leaves them there. It only records the goal in a new config, the table of assignments. Moves carry it out later.

// ErrGoalsNeedLevel6 refuses the orders that state a goal, below feature level 6.
var ErrGoalsNeedLevel6 = Stalef("orders for several shards or nodes, and for replicas, need feature level 6: " +
	"upgrade all nodes, and run `flotilla upgrade finish`")

// goalOrder is an order that states a goal. It is checked and applied as a whole, and has no effect if the cluster
// already pursues that goal. Such orders need feature level 6.
type goalOrder interface {
	Command
	// applyTo carries out the order, and returns its result. If that is an error, nothing has changed.
	applyTo(d *draft) any
	// text returns the command line that gives the order.
	text() string
}

// GoalText returns the command line that gives an order, or false if the order states no goal.
func GoalText(c Command) (string, bool) {
	if order, isGoal := c.(goalOrder); isGoal {
		return order.text(), true
	}
	return "", false
}

// MoveShards assigns shards to groups and pins them there. It makes at most one config. Its result is an Ordered.
//
// The move of a single shard is created at once. The planner creates those of a larger order as the disks have room.
// A move that leads elsewhere is cancelled. If it is too late for that, the shard moves on afterwards.
type MoveShards struct {
	// Shards is sorted by shard, and has no shard twice. The group 0 unpins a shard.
	Shards []Reassigned
}

func (MoveShards) tag() byte { return tagMoveShards }

func (c MoveShards) text() string {
	if to, isSame := c.target(); isSame && to == 0 {
		return "shard unpin " + Clip(phrase.IDs(c.shardIDs()))
	} else if isSame {
		return fmt.Sprintf("shard move %s %d", Clip(phrase.IDs(c.shardIDs())), to)
	}
	return "shard move --file with the shards " + Clip(phrase.IDs(c.shardIDs()))
}

func (c MoveShards) shardIDs() []shardmap.ShardID {
	ids := make([]shardmap.ShardID, len(c.Shards))
	for i, r := range c.Shards {
		ids[i] = r.Shard
	}
	return ids
}

// target returns the group of the first shard, and reports whether all shards have that group.
func (c MoveShards) target() (raft.GroupID, bool) {
	if len(c.Shards) == 0 {
		return 0, false
	}
	to := c.Shards[0].To
	return to, !slices.ContainsFunc(c.Shards, func(r Reassigned) bool { return r.To != to })
}

// describe returns the subject and the reason for the event and the config of the order.
func (c MoveShards) describe() (subject, reason string) {
	subject, shards := "cluster", fmt.Sprintf("%d shards (%.200s)", len(c.Shards), phrase.IDs(c.shardIDs()))
	if len(c.Shards) == 1 {
		subject = SubjectShard(c.Shards[0].Shard)
		shards = subject
	}
	switch to, isSame := c.target(); {
	case !isSame:
		return subject, fmt.Sprintf("an operator wants %s at the groups of a plan", shards)
	case to == 0:
		return subject, fmt.Sprintf("an operator wants %s pinned no more", shards)
	default:
		return subject, fmt.Sprintf("an operator wants %s at group %d", shards, to)
	}
}

// Check returns the error with which the order would be refused now, or nil.
func (c MoveShards) Check(s *State) error {
	if len(c.Shards) == 0 {
		return Invalidf("the order names no shard")
	}
	if len(s.Configs) == 0 {
		return Stalef("the cluster has no groups yet: they are created when enough nodes are up")
	}
	missing := s.MissingShards()
	for i, r := range c.Shards {
		switch {
		case uint64(r.Shard) >= uint64(len(s.Shards)):
			return Invalidf("there is no shard %d: the shards are 0 to %d", r.Shard, len(s.Shards)-1)
		case i > 0 && r.Shard <= c.Shards[i-1].Shard:
			return Invalidf("shard %d is named twice, or out of order", r.Shard)
		case r.To == 0:
			continue
		}
		if err := r.checkMovable(s, missing); err != nil {
			return err
		}
	}
	return nil
}

// checkMovable refuses to move a shard that is lost or in doubt, or to a group that cannot take it.
func (r Reassigned) checkMovable(s *State, missing map[shardmap.ShardID]bool) error {
	g, ok := s.Group(r.To)
	switch {
	case r.To == raft.ConfigGroup:
		return Invalidf("group %d is the config group, which takes no shards", r.To)
	case !ok:
		return Invalidf("there is no group %d; the groups are %s", r.To, GroupsText(s.DataGroups()))
	case g.Leaving:
		return Stalef("group %d is being removed; the other groups are %s", r.To, s.otherTargetsText(r.To))
	case !g.Born:
		return Stalef("group %d is being created: try again when it has a leader", r.To)
	}
	for _, id := range [...]raft.GroupID{s.Shards[r.Shard].Group, r.To} {
		if s.Unsettled(id) {
			return Stalef("the shards of group %d are still being checked after a recovery: try again in a moment", id)
		}
	}
	if missing[r.Shard] {
		return Stalef("shard %d is lost: `flotilla shard remake %d` creates it again without keys", r.Shard, r.Shard)
	}
	return nil
}

// assignment returns the owners and the pinned shards after the order.
func (c MoveShards) assignment(s *State) (owners []raft.GroupID, pinned []shardmap.ShardID) {
	owners, isPinned := slices.Clone(s.Owners()), make([]bool, len(s.Shards))
	for _, shard := range s.Config().Pinned {
		isPinned[shard] = true
	}
	for _, r := range c.Shards {
		isPinned[r.Shard] = r.To != 0
		if r.To != 0 {
			owners[r.Shard] = r.To
		}
	}
	for shard := range isPinned {
		if isPinned[shard] {
			pinned = append(pinned, shardmap.ShardID(shard))
		}
	}
	return owners, pinned
}

func (c MoveShards) applyTo(d *draft) any {
	if err := c.Check(&d.State); err != nil {
		return err
	}
	before := d.Config()
	subject, reason := c.describe()
	owners, pinned := c.assignment(&d.State)
	isNew := !slices.Equal(owners, before.Owners) || !slices.Equal(pinned, before.Pinned)
	if isNew {
		withdrawOutflows(&d.State, owners, pinned)
		d.addConfig(reason, owners, pinned)
	}
	c.supersede(d)
	moving := d.MovingShards()
	for _, r := range c.Shards {
		if m, isMoving := moving[r.Shard]; isMoving && r.To != 0 {
			r.overrule(d, m)
		}
	}
	ordered, kind := Ordered{Config: d.Config().Num}, "move"
	if r := c.Shards[0]; r.To == 0 {
		kind = "unpin"
	} else if len(c.Shards) == 1 {
		m, isMoving := moving[r.Shard]
		switch current := d.Shards[r.Shard]; {
		case isMoving && m.To == r.To && !m.Cancel:
			ordered.Move = m.ID
		case !isMoving && current.Group != r.To && len(moving) < ActiveMovesMax:
			_, wasPinned := slices.BinarySearch(before.Pinned, r.Shard)
			ordered.Move = d.startMove(StartMove{Shard: r.Shard, From: current.Group, To: r.To, Generation: current.Generation}, reason, wasPinned)
			return ordered
		}
	}
	if isNew {
		d.addEvent(kind, subject, reason)
	}
	return ordered
}

// withdrawOutflows modifies the owners that result from an order. For each shard that the order takes from a group, it keeps
// one there that the planner wanted to move away, if that move has not begun. The planner may have been compensating for an
// earlier order, which this one takes back.
func withdrawOutflows(s *State, owners []raft.GroupID, pinned []shardmap.ShardID) {
	if !s.Has(protocol.Level8) || !s.Config().Balancing {
		return
	}
	taken, moving := make(map[raft.GroupID]int), s.MovingShards()
	for shard, owner := range s.Owners() {
		if g, exists := s.Group(owner); owners[shard] != owner && exists && !g.Leaving {
			taken[owner]++
		}
	}
	for i, assignment := range s.Shards {
		_, isPinned := slices.BinarySearch(pinned, shardmap.ShardID(i))
		if owners[i] != assignment.Group && taken[assignment.Group] > 0 && !isPinned && !moving[shardmap.ShardID(i)].Begun {
			owners[i] = assignment.Group
			taken[assignment.Group]--
		}
	}
}

// overrule cancels a move that does not take its shard to the group r.To, unless the target serves the shard already.
func (r Reassigned) overrule(d *draft, m Move) {
	leadsThere := m.To == r.To && !m.Cancel
	isOverruled := m.Cancel && !m.Pinned
	if m.State != MoveOrdered || leadsThere || isOverruled {
		return
	}
	m.Cancel, m.Pinned = true, false
	d.putMove(m)
	d.addMoveEvent(m, "cancel-move", fmt.Sprintf("shard %d is now wanted at group %d", r.Shard, r.To))
}

// isOverruled reports whether an operator has ordered the shard to a group since its move was cancelled. That order
// holds however the move ends. A cancellation removes the pin unless the field Pinned is true, so any other pin is newer.
func (m *Move) isOverruled(current Config) bool {
	_, isPinned := slices.BinarySearch(current.Pinned, m.Shard)
	return m.Cancel && isPinned && !m.Pinned
}
