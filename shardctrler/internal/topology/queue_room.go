package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// reclaimableRoom is the room on the disks that less urgent copies have taken. A repair that fits nowhere else takes it
// back: first from learners, and then from moves.
type reclaimableRoom struct {
	// ofLearners and ofMoves have the bytes that each node gains if these copies end.
	ofLearners, ofMoves map[raft.NodeID]int64
	// evictsLearners and evictsMoves have the nodes on which these copies must end.
	evictsLearners, evictsMoves map[raft.NodeID]bool
}

func newReclaimableRoom() reclaimableRoom {
	return reclaimableRoom{
		ofLearners: make(map[raft.NodeID]int64), ofMoves: make(map[raft.NodeID]int64),
		evictsLearners: make(map[raft.NodeID]bool), evictsMoves: make(map[raft.NodeID]bool),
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
			r.evictsLearners[s.node], r.evictsMoves[s.node] = true, true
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
	for _, id := range q.groupUse(c.Group).nodes {
		// The layout sets the shard's whole size aside, and the disk's free space also lacks what it has received.
		q.room.ofMoves[id] += c.Bytes + min(q.observed.receivedBytes(c.Move), c.Bytes)
	}
}

// planYields ends the moves whose room a repair has claimed.
func (q *moveQueue) planYields() {
	if len(q.room.evictsMoves) == 0 {
		return
	}
	isClaimed := func(id raft.NodeID) bool { return q.room.evictsMoves[id] }
	var moves []OperationID
	for _, c := range q.copies {
		m, _ := q.state.Move(c.Move)
		if m.mayYield() && !c.Ending && slices.ContainsFunc(q.groupUse(c.Group).nodes, isClaimed) {
			moves = append(moves, c.Move)
		}
	}
	if len(moves) > 0 {
		q.add(YieldMoves{Moves: moves}, "a repair needs their room on the disks")
	}
}

// mayYield reports whether a move takes room at its target, and can still be cancelled.
func (m Move) mayYield() bool { return m.Begun && m.State == MoveOrdered && !m.Cancel }

// YieldMoves cancels moves that have begun, but leaves their shards assigned to the targets. So the planner orders them
// again when there is room. It takes effect when it is committed, and exists from feature level 6 on.
type YieldMoves struct{ Moves []OperationID }

func (YieldMoves) Kind() string                  { return "yield-moves" }
func (YieldMoves) tag() byte                     { return tagYieldMoves }
func (YieldMoves) onGroup() (raft.GroupID, bool) { return 0, false }

func (y YieldMoves) String() string {
	return fmt.Sprintf("cancellation of the moves %s", IDsText(slices.Sorted(slices.Values(y.Moves))))
}

// commit cancels those of the moves that have not ended since the plan was made.
func (y YieldMoves) commit(d *draft) error {
	if !d.Has(protocol.Level6) {
		return Invalidf("%s needs feature level %d", y.Kind(), protocol.Level6)
	}
	hasYielded := false
	for _, id := range y.Moves {
		if m, _ := d.Move(id); m.mayYield() {
			m.Cancel = true
			d.putMove(m)
			d.addMoveEvent(m, "cancel-move", "a repair needs its room on the disks; the planner orders it again")
			hasYielded = true
		}
	}
	if !hasYielded {
		return Stalef("none of the moves can be cancelled any more")
	}
	d.nextOperation()
	return nil
}
