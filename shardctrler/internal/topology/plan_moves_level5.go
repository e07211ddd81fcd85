package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file starts moves below feature level 6, where the queue does not exist. The planner records them in the order
// of their shards, and the state machine begins them in the order of their age. That second rule must not change, because
// nodes of earlier releases apply the same entries.

// planMovesByShard starts moves for the shards that one group serves and that the config assigns to another.
func (p *planner) planMovesByShard() {
	s := p.state
	if len(s.Configs) == 0 {
		return
	}
	moving, missing, stalled := s.MovingShards(), s.missingShards(), s.stalledGroups()
	inFlight := 0
	for _, m := range moving {
		if !stalled[m.From] && !stalled[m.To] {
			inFlight++
		}
	}
	var due []dueMove
	heldShards := 0
	for _, r := range p.routes {
		to, exists := s.Group(r.to)
		if r.from == 0 || !exists || s.Unsettled(r.from) || s.Unsettled(r.to) || stalled[r.from] || stalled[r.to] {
			continue
		}
		if p.lacksIntact(r.from) || p.lacksIntact(r.to) {
			heldShards += len(r.shards)
			continue
		}
		if !to.Born || p.isLeavingDrainedNode(to) {
			p.losesShards[r.from] = p.losesShards[r.from] || p.allRespond(to)
			continue
		}
		for _, shard := range r.shards {
			if _, ok := moving[shard]; ok {
				p.losesShards[r.from] = true
			} else if !missing[shard] {
				due = append(due, dueMove{shard, r})
			}
		}
	}
	p.warnOfDamagedShards(heldShards)
	if inFlight > movesMax/2 {
		// Start nothing until half of the moves have ended, so that each plan starts many moves rather than a few.
		inFlight = movesMax
	}
	p.startMoves(due, movesMax-inFlight)
}

// dueMove is a move that can start, provided that the disks have room for the shard.
type dueMove struct {
	shard shardmap.ShardID
	*route
}

// startMoves starts up to the given number of moves, as far as the disks have room.
func (p *planner) startMoves(due []dueMove, limit int) {
	slices.SortFunc(due, func(a, b dueMove) int { return cmp.Compare(a.shard, b.shard) })
	blockedShards, blockedBytes, hasStarted := 0, int64(0), false
	for _, m := range due {
		bytes := p.sizes.bytes[m.shard]
		if room, _ := p.roomForMove(p.groupUse(m.from).nodes, p.groupUse(m.to).nodes); room < bytes {
			blockedShards++
			blockedBytes += bytes
			continue
		}
		p.losesShards[m.from] = true
		if limit == 0 {
			continue
		}
		limit--
		p.addMove(m.to, bytes)
		hasStarted = true
		p.startMove(m.shard, m.from, m.to)
	}
	if !hasStarted {
		p.warnOfFullDisks(blockedShards, blockedBytes)
	}
}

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
		if m.Active() && !m.Begun && running.limitFor(&d.State, m.From, m.To).wait == Runs {
			m.Begun, m.Turn = true, d.Time
			running.add(&d.State, m)
			d.putMove(m)
		}
	}
}

// moveCounts counts the moves that are running, below feature level 6.
type moveCounts struct {
	total         int
	groups, nodes map[moveEnd]int
}

func newMoveCounts() moveCounts {
	return moveCounts{groups: make(map[moveEnd]int), nodes: make(map[moveEnd]int)}
}

// add counts a running move at its source (isTarget is false) and at its target (isTarget is true).
func (l *moveCounts) add(s *State, m Move) {
	l.groups[moveEnd{uint64(m.From), false}]++
	l.groups[moveEnd{uint64(m.To), true}]++
	if !m.Stalled {
		l.total++
		l.nodes[s.leaderEnd(m.From, false)]++
		l.nodes[s.leaderEnd(m.To, true)]++
	}
}

// limitFor returns the limit that keeps a move between two groups from beginning.
func (l *moveCounts) limitFor(s *State, from, to raft.GroupID) blocker {
	for _, end := range [...]moveEnd{{uint64(from), false}, {uint64(to), true}} {
		if l.groups[end] >= MovesPerGroup {
			return blocker{wait: WaitsForGroupLimit, group: raft.GroupID(end.id)}
		}
	}
	for _, end := range [...]moveEnd{s.leaderEnd(from, false), s.leaderEnd(to, true)} {
		if end.id != 0 && l.nodes[end] >= MovesPerNode {
			return blocker{wait: WaitsForNodeLimit, node: raft.NodeID(end.id)}
		}
	}
	if l.total >= MovesAtOnce {
		return blocker{wait: WaitsForClusterLimit}
	}
	return blocker{}
}
