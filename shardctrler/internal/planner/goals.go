package planner

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file lists the cluster's unmet goals: the differences between its actual and its desired state, such as a shard that
// is not in its assigned group yet. [StallWatch] warns if a goal makes no progress. It is meant to catch bugs in the
// planner, so this file must not use the planner's rules.
//
// Warnings about stuck operations would miss a planner that proposes nothing. Work that only the planner wants, such as
// balancing, is a goal only once it has begun.

// GoalKind says what a goal is about. Nodes exchange the values, so they must not change.
type GoalKind uint8

// The kinds of goals. A goal may wait for one of an earlier kind.
const (
	// GoalRecovery is that a recovered group agrees with the shard table.
	GoalRecovery GoalKind = iota
	// GoalBirth is that a new group exists.
	GoalBirth
	// GoalIntact is that a group has no damaged replica on a node that runs.
	GoalIntact
	// GoalReplicas is that a group has the right voters, and no learner.
	GoalReplicas
	// GoalShard is that a shard is in its assigned group, and its move has ended.
	GoalShard
	// GoalRemoval is that a group is deleted. It begins when no shard is on its way out of the group or into it.
	GoalRemoval
)

// GoalKey identifies a goal. ID is a shard for GoalShard, and a group otherwise.
type GoalKey struct {
	Kind GoalKind
	ID   uint64
}

// GoalOf returns the goal that a copy serves.
func GoalOf(c Copy) GoalKey {
	if c.Kind == ShardCopy {
		return GoalKey{GoalShard, uint64(c.Shard)}
	}
	return GoalKey{GoalReplicas, uint64(c.Group)}
}

// Goal is something that the cluster has yet to do.
type Goal struct {
	GoalKey
	// Group is the group that the goal is about, or the one that the shard goes to.
	Group raft.GroupID
	// From is the group that the shard leaves, and Move is its active move, if it has one.
	From raft.GroupID
	Move topology.OperationID
	// Drained and Lost are the nodes that a GoalReplicas must take voters from.
	Drained, Lost []raft.NodeID
	// IsHeld is true if a pause holds the goal.
	IsHeld bool

	// work names the goal for people. The name of the group or the shard follows it.
	work string
	// distance counts the steps that are left. It is 0 if a group only has a learner.
	distance uint64
	// position changes whenever the goal advances. It is a hash of the voters, or the ID of the group that serves the shard.
	position uint64
}

// UnmetGoals returns the goals of a cluster, sorted by kind. What an operator has cancelled is no goal. Neither is the
// replacement of a node that is in maintenance, or that has been down for less than replace-after.
func UnmetGoals(s *topology.State, o topology.Observed, now time.Time) []Goal {
	if !s.Initialised() {
		return nil
	}
	goals := shardGoals(s)
	hasMoves := make(map[raft.GroupID]bool)
	for _, goal := range goals {
		hasMoves[goal.From], hasMoves[goal.Group] = true, true
	}
	isRecovering, lost := recoveringGroups(s), lostNodes(s, o, now)
	// A replica on a node that is down cannot be repaired. Its replacement is a GoalReplicas, once that is due.
	isRepairable := func(m topology.ObservedMember) bool {
		if !m.Damaged {
			return false
		}
		n, _ := s.Node(m.Node)
		return n.State != shardmap.NodeDown
	}
	for _, g := range s.Groups {
		add := func(kind GoalKind, work string) {
			goals = append(goals, Goal{GoalKey: GoalKey{kind, uint64(g.ID)}, Group: g.ID, work: work, distance: 1})
		}
		if observed, _ := o.Group(g.ID); slices.ContainsFunc(observed.Members, isRepairable) {
			add(GoalIntact, "the repair of damage in")
		}
		switch {
		case isRecovering[g.ID]:
			add(GoalRecovery, "the recovery of")
		case g.Leaving && !hasMoves[g.ID]:
			add(GoalRemoval, "the removal of")
		case !g.Born && !g.Leaving:
			add(GoalBirth, "the creation of")
		default:
			if goal, isUnmet := replicasGoal(s, g, lost); isUnmet {
				goals = append(goals, goal)
			}
		}
	}
	slices.SortStableFunc(goals, func(a, b Goal) int { return int(a.Kind) - int(b.Kind) })
	return goals
}

// shardGoals omits lost shards, which wait for an operator and have their own warning.
func shardGoals(s *topology.State) (goals []Goal) {
	moving, missing := s.MovingShards(), s.MissingShards()
	for i, owner := range s.Owners() {
		shard, server := shardmap.ShardID(i), s.Shards[i].Group
		m, isMoving := moving[shard]
		if isInPlace := server == owner && !isMoving; isInPlace || server == 0 || missing[shard] {
			continue
		}
		goal := Goal{GoalKey: GoalKey{GoalShard, uint64(i)}, Group: owner, From: server, IsHeld: s.Holds.Pause.IsOn(),
			work: "the move of", distance: 1, position: uint64(server)}
		if server != owner {
			goal.distance++
		}
		if isMoving {
			goal.Group, goal.From, goal.Move = m.To, m.From, m.ID
		}
		goals = append(goals, goal)
	}
	return goals
}

func recoveringGroups(s *topology.State) map[raft.GroupID]bool {
	recovering := make(map[raft.GroupID]bool)
	for _, doubt := range s.Doubts {
		recovering[doubt.Group] = !doubt.Settled || len(doubt.Remake) > 0
	}
	for _, o := range s.Operations {
		if b, isRecover := o.Body.(topology.Recover); isRecover {
			recovering[b.Group] = true
		}
	}
	return recovering
}

// lostNodes returns the nodes that are removed, or have been down for replace-after. It also counts from the time in the
// state, because the observed silence begins again with each leader of the config group.
func lostNodes(s *topology.State, o topology.Observed, now time.Time) map[raft.NodeID]bool {
	lost := make(map[raft.NodeID]bool)
	for _, n := range s.Nodes {
		silence := max(observedNodeOf(&o, n.ID).Silent, now.Sub(time.UnixMilli(n.Since)))
		isOverdue := n.State == shardmap.NodeDown && silence >= topology.ReplaceAfter(s.Policy) && !s.Maintenances.Has(n.ID)
		if isOverdue || n.State == shardmap.NodeRemoved {
			lost[n.ID] = true
		}
	}
	return lost
}

// replicasGoal returns the GoalReplicas of a group, and whether it is unmet.
func replicasGoal(s *topology.State, g topology.Group, lost map[raft.NodeID]bool) (Goal, bool) {
	goal := Goal{GoalKey: GoalKey{GoalReplicas, uint64(g.ID)}, Group: g.ID, position: positionOfVoters(g)}
	voters := 0
	for _, m := range g.Members {
		if m.Learner {
			continue
		}
		voters++
		switch n, _ := s.Node(m.Node); {
		case lost[n.ID] && (g.ID != raft.ConfigGroup || n.State == shardmap.NodeRemoved || hasFreeNode(s, g)):
			// The config group may have a voter on every node. One that is down then stays.
			goal.Lost = append(goal.Lost, n.ID)
		case n.Drain && !s.Holds.CancelsDrain(n.ID) && !g.Leaving:
			goal.Drained = append(goal.Drained, n.ID)
		}
	}
	want, leaving := int(s.Policy.Replicas), len(goal.Lost)+len(goal.Drained)
	switch {
	case g.ID == raft.ConfigGroup, g.Leaving:
		want = voters
	case s.Holds.CancelsMoreReplicas:
		want = min(want, voters)
	}
	staying := voters - leaving
	goal.distance = uint64(leaving + max(want-staying, staying-want))
	_, isOrdered := s.Placement(g.ID).Pending()
	if isOrdered {
		goal.distance++
	}
	goal.IsHeld = s.Holds.Pause.IsOn() && len(goal.Lost) == 0
	switch {
	case len(goal.Lost) > 0:
		goal.work = "the repair of"
	case len(goal.Drained) > 0:
		goal.work = "the drain of"
	case voters < want:
		goal.work = "the addition of replicas to"
	case voters > want:
		goal.work = "the removal of replicas from"
	default:
		goal.work = "the move of a replica of"
	}
	return goal, goal.distance > 0 || voters < len(g.Members)
}

func hasFreeNode(s *topology.State, g topology.Group) bool {
	return slices.ContainsFunc(s.Nodes, func(n topology.Node) bool { return n.State == shardmap.NodeUp && !g.HasMember(n.ID) })
}

// positionOfVoters returns a number that changes whenever the voters of a group do.
func positionOfVoters(g topology.Group) (position uint64) {
	for _, m := range g.Members {
		if !m.Learner {
			position = position*1_000_003 + uint64(m.Replica)
		}
	}
	return position
}

// wasReached reports whether a goal that has ended was reached. Otherwise it was taken back or given up, and may return.
func (goal Goal) wasReached(s *topology.State, o topology.Observed) bool {
	switch goal.Kind {
	case GoalShard:
		return goal.ID < uint64(len(s.Shards)) && s.Shards[goal.ID].Group == goal.Group
	case GoalReplicas:
		g, _ := s.Group(goal.Group)
		return positionOfVoters(g) != goal.position
	case GoalIntact:
		_, hasReported := o.Group(goal.Group)
		return hasReported
	}
	return true
}
