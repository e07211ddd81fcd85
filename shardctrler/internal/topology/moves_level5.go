package topology

import (
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file begins moves below feature level 6, where the queue does not exist. It must not change, because nodes of earlier
// releases apply the same entries.

// beginOldestMoves begins the oldest waiting moves, as far as the limits allow. From feature level 6 on it does nothing.
func (d *draft) beginOldestMoves() {
	if d.Has(protocol.Level6) {
		return
	}
	running := newMoveCounts()
	for _, m := range d.MovesUnderWay() {
		running.add(&d.State, m)
	}
	for _, m := range d.Moves {
		if m.Active() && !m.Begun && running.allows(&d.State, m.From, m.To) {
			m.Begun, m.Turn = true, d.Time
			running.add(&d.State, m)
			d.putMove(m)
		}
	}
}

// moveCounts counts the moves that are running, below feature level 6.
type moveCounts struct {
	total         int
	groups, nodes map[MoveEnd]int
}

func newMoveCounts() moveCounts {
	return moveCounts{groups: make(map[MoveEnd]int), nodes: make(map[MoveEnd]int)}
}

// add counts a running move at its source (isTarget is false) and at its target (isTarget is true).
func (l *moveCounts) add(s *State, m Move) {
	l.groups[MoveEnd{uint64(m.From), false}]++
	l.groups[MoveEnd{uint64(m.To), true}]++
	if !m.Stalled {
		l.total++
		l.nodes[LeaderEnd(s, m.From, false)]++
		l.nodes[LeaderEnd(s, m.To, true)]++
	}
}

// allows reports whether the limits let a move between two groups begin.
func (l *moveCounts) allows(s *State, from, to raft.GroupID) bool {
	for _, end := range [...]MoveEnd{{uint64(from), false}, {uint64(to), true}} {
		if l.groups[end] >= MovesPerGroup {
			return false
		}
	}
	for _, end := range [...]MoveEnd{LeaderEnd(s, from, false), LeaderEnd(s, to, true)} {
		if end.ID != 0 && l.nodes[end] >= MovesPerNode {
			return false
		}
	}
	return l.total < MovesAtOnce
}
