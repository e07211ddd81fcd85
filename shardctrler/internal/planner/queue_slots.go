package planner

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file limits how many moves of shards run at once, for each group and each node. A node's limit
// (ObservedNode.MovesMax) covers the groups that it leads, and follows its pace, the budget for its background work. All its
// moves share that budget. But many small moves at once hide each other's round trips, and share syncs and decisions of the
// config group.

const (
	// MovesPerNodeMax is the highest value of ObservedNode.MovesMax.
	MovesPerNodeMax = 16
	// smallShardBytes is the size up to which the move of a shard consists mostly of round trips. Larger moves gain
	// nothing from running together, and each would take longer, so MovesPerGroup limits them.
	smallShardBytes = 8 << 20
)

// moveSlots counts the moves (each a Copy) that run in one plan. The queue offers them, the most urgent first. A move
// counts at both its ends, the source and the target: once for the group, and once for the node that should lead that
// group.
type moveSlots struct {
	view *clusterView
	// large counts the moves of each group, except for small ones.
	large map[topology.MoveEnd]int
	// nodes counts the moves of all groups that have the same preferred leader, except for stalled ones.
	nodes map[topology.MoveEnd]nodeMoves
}

// nodeMoves describes the moves out of a node's groups, or those into them.
type nodeMoves struct {
	count int
	// isStarting is true if one of the moves begins or resumes with this plan. urgency is that of the most urgent one of
	// those.
	isStarting bool
	urgency    Urgency
}

// startsBefore reports whether a move that is more urgent than c begins or resumes.
func (m nodeMoves) startsBefore(c *Copy) bool { return m.isStarting && m.urgency < c.Urgency }

// isRunning reports whether a copy runs already, before the plan takes effect.
func (c *Copy) isRunning() bool { return c.Started && !c.Held }

func newMoveSlots(view *clusterView) moveSlots {
	return moveSlots{view: view, large: make(map[topology.MoveEnd]int), nodes: make(map[topology.MoveEnd]nodeMoves)}
}

func groupEnds(c *Copy) [2]topology.MoveEnd {
	return [...]topology.MoveEnd{{ID: uint64(c.From), IsTarget: false}, {ID: uint64(c.Group), IsTarget: true}}
}

func (s *moveSlots) nodeEnds(c *Copy) [2]topology.MoveEnd {
	return [...]topology.MoveEnd{topology.LeaderEnd(s.view.state, c.From, false), topology.LeaderEnd(s.view.state, c.Group, true)}
}

// isSmall reports whether only the pace of its two nodes limits a move.
func (s *moveSlots) isSmall(c *Copy) bool {
	for _, end := range s.nodeEnds(c) {
		if s.view.observedNode(raft.NodeID(end.ID)).MovesMax == 0 {
			return false
		}
	}
	source, _ := s.view.observedGroup(c.From)
	return source.Size.Known && c.Bytes <= smallShardBytes
}

// take counts a move that runs.
func (s *moveSlots) take(c *Copy, isStalled bool) {
	if isStalled || !s.isSmall(c) {
		for _, end := range groupEnds(c) {
			s.large[end]++
		}
	}
	if isStalled {
		return
	}
	for _, end := range s.nodeEnds(c) {
		moves := s.nodes[end]
		if !c.isRunning() && !moves.startsBefore(c) {
			moves.isStarting = true
			moves.urgency = c.Urgency
		}
		moves.count++
		s.nodes[end] = moves
	}
}

// limitFor returns the limit that keeps a move from running.
func (s *moveSlots) limitFor(c *Copy) blocker {
	for _, end := range groupEnds(c) {
		if s.large[end] >= topology.MovesPerGroup && !s.isSmall(c) {
			return blocker{wait: WaitsForGroupLimit, group: raft.GroupID(end.ID)}
		}
	}
	for _, end := range s.nodeEnds(c) {
		if end.ID != 0 && s.nodes[end].count >= s.nodeLimit(c, end) {
			return blocker{wait: WaitsForNodeLimit, node: raft.NodeID(end.ID)}
		}
	}
	return blocker{}
}

// nodeLimit returns how many moves a node may have before c must wait. A falling pace suspends no running move. That would
// save no work, and each suspension costs a log entry and a new shard map. A running move makes way only when a more urgent
// one starts. Otherwise a pace that rises and falls would resume and suspend it again and again.
func (s *moveSlots) nodeLimit(c *Copy, end topology.MoveEnd) int {
	paced := s.view.observedNode(raft.NodeID(end.ID)).MovesMax
	switch {
	case paced == 0:
		return topology.MovesPerNode
	case c.isRunning() && !s.nodes[end].startsBefore(c):
		return MovesPerNodeMax
	}
	return int(min(paced, MovesPerNodeMax))
}
