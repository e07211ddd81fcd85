package planner

import (
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// reclaimableRoom is the disk space that less urgent transfers have taken. If the replacement of a lost or damaged replica
// (a repair) fits on no node, the planner frees that space: it first removes learners, and then cancels moves of shards.
type reclaimableRoom struct {
	// ofLearners and ofMoves have the bytes that each node gains if these copies end.
	ofLearners, ofMoves map[raft.NodeID]int64
	// byMove has the bytes that each node of a move's target gains if the move ends.
	byMove map[topology.OperationID]int64
	// evictsLearners has the nodes on which all these learners must end.
	evictsLearners map[raft.NodeID]bool
	// claimedOfMoves has the bytes that moves must give back on each node.
	claimedOfMoves map[raft.NodeID]int64
}

func newReclaimableRoom() reclaimableRoom {
	return reclaimableRoom{
		ofLearners: make(map[raft.NodeID]int64), ofMoves: make(map[raft.NodeID]int64),
		byMove:         make(map[topology.OperationID]int64),
		evictsLearners: make(map[raft.NodeID]bool), claimedOfMoves: make(map[raft.NodeID]int64),
	}
}

// shortfall is how many bytes a node lacks for a repair.
type shortfall struct {
	node  raft.NodeID
	bytes int64
}

// claim picks a node that can gain what it lacks, and notes which copies must end. It returns 0 if there is none.
func (r reclaimableRoom) claim(shortfalls []shortfall) raft.NodeID {
	for _, s := range shortfalls {
		if s.bytes <= r.ofLearners[s.node] {
			r.evictsLearners[s.node] = true
			return s.node
		}
	}
	for _, s := range shortfalls {
		if s.bytes <= r.ofLearners[s.node]+r.ofMoves[s.node] {
			r.evictsLearners[s.node] = true
			r.claimedOfMoves[s.node] = max(r.claimedOfMoves[s.node], s.bytes-r.ofLearners[s.node])
			return s.node
		}
	}
	return 0
}

// noteReclaimable counts the room that the nodes of a move's target gain if it is cancelled. That needs a leader in
// both groups.
func (q *moveQueue) noteReclaimable(c *Copy) {
	source, _ := q.observedGroup(c.From)
	target, _ := q.observedGroup(c.Group)
	if source.Leader == 0 || target.Leader == 0 {
		return
	}
	// The layout sets the shard's whole size aside, and the disk's free space also lacks what it has received.
	q.room.byMove[c.Move] = c.Bytes + writtenBytesOf(&q.observed, c.Move, c.Bytes)
	for _, id := range q.groupUse(c.Group).nodes {
		q.room.ofMoves[id] += q.room.byMove[c.Move]
	}
}

// planYields ends as many moves as it takes to free the room that repairs have claimed, the least urgent first.
func (q *moveQueue) planYields() {
	if len(q.room.claimedOfMoves) == 0 {
		return
	}
	lacking := maps.Clone(q.room.claimedOfMoves)
	giveBack := func(c Copy) {
		for _, id := range q.groupUse(c.Group).nodes {
			lacking[id] -= q.room.byMove[c.Move]
		}
	}
	for _, c := range q.copies {
		if m, _ := q.state.Move(c.Move); m.Cancel {
			giveBack(c)
		}
	}
	lacksRoom := func(id raft.NodeID) bool { return lacking[id] > 0 }
	var moves []topology.OperationID
	for _, c := range slices.Backward(q.copies) {
		m, _ := q.state.Move(c.Move)
		if m.MayYield() && q.room.byMove[c.Move] > 0 && slices.ContainsFunc(q.groupUse(c.Group).nodes, lacksRoom) {
			moves = append(moves, c.Move)
			giveBack(c)
		}
	}
	if len(moves) > 0 {
		q.add(topology.YieldMoves{Moves: moves}, "a repair needs their room on the disks")
	}
}
