package planner

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file judges by what the manual promises. It calls no rule of the planner.

// checkKeepsCopies checks that a planned change leaves a group as many good copies as it has, or as it should have. A good
// copy is a voter with all data on a node that runs, or that an operator has stopped for a maintenance.
func (w *wideWorld) checkKeepsCopies(change topology.ChangeMembership, reason string) {
	countGood := func(members []shardmap.Member) (n int) {
		for _, m := range votersOf(members) {
			if !w.hasData(change.Group, m) {
				w.fail("replica %d of group %d is to vote before it has the data: %s", m.Replica, change.Group, reason)
			}
			if w.alive(m.Node) || w.state.Maintenances.Has(m.Node) {
				n++
			}
		}
		return n
	}
	before, wanted := w.members[change.Group], int(w.state.Policy.Replicas)
	if change.Group == raft.ConfigGroup {
		wanted = w.configVotersWanted()
	}
	had, has := countGood(before), countGood(change.Members)
	dropsUsableVoter := slices.ContainsFunc(votersOf(before), func(m shardmap.Member) bool {
		return slices.Contains(w.usableNodes(), m.Node) && !(topology.Group{Members: change.Members}).HasMember(m.Node)
	})
	if !dropsUsableVoter {
		// A drain need not wait for the voters that have failed. Those explain the missing copies.
		wanted -= len(votersOf(change.Members)) - has
	}
	if has < min(had, wanted) {
		w.fail("group %d goes from %d to %d good copies, and should have %d: it has %s; %s", change.Group, had, has, wanted, topology.MembersText(before), reason)
	}
	if !hasMajorityOf(change.Members, w.alive) {
		w.fail("group %d is to lose its majority: it has %s; %s", change.Group, topology.MembersText(before), reason)
	}
}

// usableNodes returns the nodes that run, and that no operator keeps from getting replicas.
func (w *wideWorld) usableNodes() []raft.NodeID {
	return w.nodesWhere(func(n topology.Node) bool {
		return w.alive(n.ID) && !n.Drain && !w.state.Maintenances.Has(n.ID)
	})
}

// freeNodes returns the usable nodes that have no replica of a group.
func (w *wideWorld) freeNodes(g topology.Group) []raft.NodeID {
	return slices.DeleteFunc(w.usableNodes(), func(id raft.NodeID) bool { return g.HasMember(id) })
}

// isOverdue reports whether a node has been down for so many times replace-after, and is not in maintenance.
func (w *wideWorld) isOverdue(id raft.NodeID, times time.Duration) bool {
	return !w.alive(id) && !w.state.Maintenances.Has(id) && w.now-w.downSince[id] > times*topology.ReplaceAfter(w.state.Policy)+time.Hour
}

// configVotersWanted returns the fewest voters that the config group should have.
func (w *wideWorld) configVotersWanted() int { return topology.Choose(len(w.usableNodes()) >= 3, 3, 1) }

// orderedGoals remembers orders apart from the state, in case that forgets them.
type orderedGoals struct {
	shards   map[shardmap.ShardID]raft.GroupID
	removals map[raft.GroupID]bool
}

// record takes an order that was accepted, and the state after it.
func (o orderedGoals) record(s *topology.State, c topology.Command) {
	switch c := c.(type) {
	case topology.OrderMove:
		o.shards[c.Shard] = c.To
	case topology.MoveShards:
		for _, r := range c.Shards {
			o.shards[r.Shard] = r.To
		}
	case topology.CancelMove:
		m, _ := s.Move(c.Move)
		delete(o.shards, m.Shard)
	case topology.RemoveGroup:
		o.removals[c.Group] = true
		maps.DeleteFunc(o.shards, func(_ shardmap.ShardID, to raft.GroupID) bool { return to == c.Group })
	case topology.CancelAllMoves:
		clear(o.shards)
		clear(o.removals)
	case topology.Set:
		if s.Policy.AutoGroups {
			// The planner decides again which groups there are.
			clear(o.removals)
		}
	}
}

// stalledWork names an order or a repair that has not ended although no operator holds it, or returns "".
func (w *wideWorld) stalledWork() string {
	s := w.state
	if s.Holds.Pause.IsOn() || s.Holds.Cancellation.IsOn() || len(s.Maintenances) > 0 {
		return ""
	}
	if w.dueBytes() > 0 {
		return "the move of a shard"
	}
	for _, g := range s.Groups {
		_, isOrdered := s.Placement(g.ID).Pending()
		isData := g.ID != raft.ConfigGroup
		mustLeave := func(m shardmap.Member) bool { return w.node(m.Node).Drain || (isData && w.isOverdue(m.Node, 1)) }
		if isOrdered || g.Leaving || slices.ContainsFunc(g.Members, mustLeave) || (isData && len(g.Members) != int(s.Policy.Replicas)) {
			return fmt.Sprint("the change of group ", g.ID)
		}
	}
	return ""
}

// unreachedGoals describes how the cluster differs from what its orders and settings ask for.
func (w *wideWorld) unreachedGoals() (goals []string) {
	add := func(format string, args ...any) { goals = append(goals, fmt.Sprintf(format, args...)) }
	s := w.state
	if len(s.Configs) == 0 {
		add("there are no groups")
	}
	for shard, owner := range s.Owners() {
		if group := s.Shards[shard].Group; group != owner {
			add("shard %d is in group %d instead of %d", shard, group, owner)
		}
	}
	for shard, a := range s.Shards {
		if to := w.ordered.shards[shardmap.ShardID(shard)]; to != 0 && to != a.Group {
			add("shard %d is not in group %d, as was ordered", shard, to)
		}
	}
	if n := len(s.MovingShards()) + len(s.Operations) + len(s.Doubts); n > 0 {
		add("%d moves, operations or recoveries have not ended", n)
	}
	for _, a := range w.applicants {
		old := w.nodesWhere(func(n topology.Node) bool { return n.Name == a.Name })
		if len(old) == 0 || w.isOverdue(old[0], 1) {
			w.fail("%s has lost its disk, and cannot join", a.Name)
		}
	}
	for _, g := range s.Groups {
		if goal := w.unreachedGoalOf(g); goal != "" {
			add("group %d (%s) %s", g.ID, topology.MembersText(g.Members), goal)
		}
	}
	return goals
}

func (w *wideWorld) unreachedGoalOf(g topology.Group) string {
	for _, m := range g.Members {
		switch {
		case w.node(m.Node).Drain:
			return fmt.Sprintf("is on the drained node %d", m.Node)
		case !w.alive(m.Node):
			return fmt.Sprintf("is on node %d, which does not run", m.Node)
		case m.Learner:
			return "has a learner"
		}
	}
	_, isMoving := w.state.Placement(g.ID).Pending()
	switch zone := w.state.Policy.LeaderZone; {
	case g.Leaving || !g.Born || w.ordered.removals[g.ID]:
		return "is being removed or created"
	case isMoving:
		return "has not moved its replica"
	case w.couldSpreadFurther(g):
		return "could be spread over more zones"
	case g.ID == raft.ConfigGroup:
		return topology.Choose(len(g.Members) < w.configVotersWanted(), "has too few voters", "")
	case len(g.Members) != int(w.state.Policy.Replicas):
		return fmt.Sprintf("should have %d replicas", w.state.Policy.Replicas)
	case zone != "" && w.node(w.leader(g.ID)).Zone != zone:
		return "is not led in the leader-zone"
	case len(w.state.Maintenances) == 0 && w.leader(g.ID) != g.Preferred:
		return fmt.Sprintf("is not led by node %d", g.Preferred)
	}
	return ""
}

// couldSpreadFurther reports whether a replica could move to a node with ample room, in a zone that has two fewer. The manual
// promises that only if all nodes have a zone.
func (w *wideWorld) couldSpreadFurther(g topology.Group) bool {
	if len(w.nodesWhere(func(n topology.Node) bool { return n.Zone == "" })) > 0 {
		return false
	}
	inZone, most := make(map[string]int), 0
	for _, m := range g.Members {
		inZone[w.node(m.Node).Zone]++
		most = max(most, inZone[w.node(m.Node).Zone])
	}
	return slices.ContainsFunc(w.freeNodes(g), func(id raft.NodeID) bool {
		return inZone[w.node(id).Zone]+2 <= most && w.fillWith(id, w.sizeOf(g.ID)) < 0.8 && !w.fullDisks(w.sizeOf(g.ID), id).isTrue
	})
}

// knownBytes returns the size of a shard. Only a leader reports that, so without one the shard may be as large as any.
func (w *wideWorld) knownBytes(shard shardmap.ShardID) int64 {
	if w.leader(w.state.Shards[shard].Group) == 0 {
		return slices.Max(w.shardBytes)
	}
	return w.shardBytes[shard]
}

// sizeOf returns the size of a group now or after its moves, whichever is more.
func (w *wideWorld) sizeOf(id raft.GroupID) int64 {
	var served, assigned int64
	for shard, owner := range w.state.Owners() {
		if owner == id {
			assigned += w.knownBytes(shardmap.ShardID(shard))
		}
		if w.state.Shards[shard].Group == id {
			served += w.knownBytes(shardmap.ShardID(shard))
		}
	}
	return max(served, assigned)
}

// takenWith returns the space that a node would use with further bytes. Like the planner, it errs on the safe side: a copy
// that has begun counts in full, in addition to what it has written.
func (w *wideWorld) takenWith(id raft.NodeID, bytes int64) int64 {
	bytes += w.usedBytes()[id]
	for _, g := range w.state.Groups {
		if slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == id && m.Learner }) {
			bytes += w.sizeOf(g.ID)
		}
	}
	for _, m := range w.state.MovingShards() {
		if to, _ := w.state.Group(m.To); to.HasMember(id) {
			bytes += w.knownBytes(m.Shard)
		}
	}
	return bytes
}

// fillWith is like takenWith, as a part of the disk.
func (w *wideWorld) fillWith(id raft.NodeID, bytes int64) float64 {
	// If other programs use most of a disk, the limit of 85 % becomes 70 % of the space that they leave.
	disk := w.hardware(id).Disk
	return 1 - float64(int64(disk.Free)-w.takenWith(id, bytes))/float64(min(disk.Total, 2*max(disk.Free, uint64(w.usedBytes()[id]))))
}
