package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// BeginMoves lets moves of shards begin. A move is first only recorded, and waits for its turn in the planner's queue. Once
// it has begun, the reconciler sends it to its groups. BeginMoves takes effect when it is committed, and exists from
// feature level 6 on.
type BeginMoves struct{ Moves []OperationID }

func (BeginMoves) Kind() string                  { return "begin-moves" }
func (BeginMoves) tag() byte                     { return tagBeginMoves }
func (BeginMoves) onGroup() (raft.GroupID, bool) { return 0, false }

func (b BeginMoves) String() string {
	return fmt.Sprintf("beginning of the moves %s", phrase.IDs(slices.Sorted(slices.Values(b.Moves))))
}

// commit begins those of the moves that still wait. A move may have been cancelled since the plan was made.
func (b BeginMoves) commit(d *draft) error {
	switch {
	case !d.Has(protocol.Level6):
		return Invalidf("%s needs feature level %d", b.Kind(), protocol.Level6)
	case d.Holds.Pause.IsOn():
		return Stalef("the moves are paused")
	}
	hasBegun := false
	for _, id := range b.Moves {
		if m, exists := d.Move(id); exists && m.Active() && !m.Begun {
			m.Begun, m.Turn = true, d.Time
			d.putMove(m)
			hasBegun = true
		}
	}
	if !hasBegun {
		return Stalef("none of the moves waits any more")
	}
	d.nextOperation()
	return nil
}

// MayYield reports whether a move takes room at its target, and can still be cancelled.
func (m Move) MayYield() bool { return m.Begun && m.State == MoveOrdered && !m.Cancel }

// YieldMoves cancels moves that have begun, but leaves their shards assigned to the targets. So the planner orders them
// again when there is room. It takes effect when it is committed, and exists from feature level 6 on.
type YieldMoves struct{ Moves []OperationID }

func (YieldMoves) Kind() string                  { return "yield-moves" }
func (YieldMoves) tag() byte                     { return tagYieldMoves }
func (YieldMoves) onGroup() (raft.GroupID, bool) { return 0, false }

func (y YieldMoves) String() string {
	return fmt.Sprintf("cancellation of the moves %s", phrase.IDs(slices.Sorted(slices.Values(y.Moves))))
}

// commit cancels those of the moves that have not ended since the plan was made.
func (y YieldMoves) commit(d *draft) error {
	if !d.Has(protocol.Level6) {
		return Invalidf("%s needs feature level %d", y.Kind(), protocol.Level6)
	}
	hasYielded := false
	for _, id := range y.Moves {
		if m, _ := d.Move(id); m.MayYield() {
			m.Cancel, m.Yielded = true, true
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
