package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file starts moves below feature level 6, where the queue does not exist. The planner records them in the order
// of their shards, and the state machine begins them in the order of their age. That second rule is frozen; see
// topology/moves_level5.go.

// planMovesByShard starts moves for the shards that one group serves and that the config assigns to another.
func (p *planner) planMovesByShard() {
	s := p.state
	if len(s.Configs) == 0 {
		return
	}
	moving, missing, stalled := s.MovingShards(), s.MissingShards(), stalledGroups(s)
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
	if inFlight > topology.MovesMax/2 {
		// Start nothing until half of the moves have ended, so that each plan starts many moves rather than a few.
		inFlight = topology.MovesMax
	}
	p.startMoves(due, topology.MovesMax-inFlight)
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
