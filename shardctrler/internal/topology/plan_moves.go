package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// moves starts moves of shards that are not in the group that the config assigns them to.
func (p *planner) moves() {
	s := p.state
	if len(s.Configs) == 0 {
		return
	}
	moving, missing, stalled := s.MovingShards(), s.missing(), s.stalledGroups()
	inFlight := 0
	for _, m := range moving {
		if !stalled[m.From] && !stalled[m.To] {
			inFlight++
		}
	}
	var due []dueMove
	damaged := 0
	for _, r := range p.routes {
		to, exists := s.Group(r.to)
		if r.from == 0 || !exists || s.Unsettled(r.from) || s.Unsettled(r.to) || stalled[r.from] || stalled[r.to] {
			continue
		}
		if p.lacksIntact(r.from) || p.lacksIntact(r.to) {
			damaged += len(r.shards)
			continue
		}
		if !to.Born || p.isLeavingDrainedNode(to) {
			p.giving[r.from] = p.giving[r.from] || p.allLive(to)
			continue
		}
		for _, shard := range r.shards {
			if _, ok := moving[shard]; ok {
				p.giving[r.from] = true
			} else if !missing[shard] {
				due = append(due, dueMove{shard, r})
			}
		}
	}
	if damaged > 0 {
		p.warn("%d shards cannot move, because their old or new group has no whole replica", damaged)
	}
	if inFlight > movesMax/2 {
		// Wait until half of the moves have ended, so that one decision starts many moves.
		inFlight = movesMax
	}
	p.startMoves(due, movesMax-inFlight)
}

// dueMove is a move that could start if there is room.
type dueMove struct {
	shard shardmap.ShardID
	*route
}

// startMoves starts up to the given number of moves, as far as the disks have room.
func (p *planner) startMoves(due []dueMove, limit int) {
	slices.SortFunc(due, func(a, b dueMove) int { return cmp.Compare(a.shard, b.shard) })
	config := p.state.Config()
	blocked, blockedBytes := 0, int64(0)
	// A move frees space soon after it has ended, so blocked shards need no warning while other shards are moving.
	progressing := p.observed.Quiet < loadSettle
	for _, m := range due {
		bytes := p.sizes.bytes[m.shard]
		if room, _ := p.roomForMove(p.groupUse(m.from).nodes, p.groupUse(m.to).nodes); room < bytes {
			blocked++
			blockedBytes += bytes
			continue
		}
		p.giving[m.from] = true
		if limit == 0 {
			continue
		}
		limit--
		p.addMove(m.from, m.to, bytes)
		progressing = true
		p.add(StartMove{Shard: m.shard, From: m.from, To: m.to, Generation: p.state.Shards[m.shard].Generation},
			"config %d: %s", config.Num, config.Reason)
	}
	if blocked > 0 && !progressing {
		p.warn("%d shards with %s cannot move, because a disk would be more than %.0f %% full: add nodes, enlarge disks or delete data",
			blocked, bytesize.Text(blockedBytes), 100*fillMax)
	}
}

// isLeavingDrainedNode reports whether a group has a replica on a drained node, and can move that replica. Incoming shards
// wait for the replica, because they would otherwise be copied twice.
func (p *planner) isLeavingDrainedNode(g Group) bool {
	if !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return p.draining(m.Node) }) {
		return false
	}
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner }) ||
		slices.ContainsFunc(p.live, func(s Site) bool { return !hasMember(g, s.ID) && p.hasRoom(s.ID, g.ID) })
}

// draining reports whether a node is up and being drained.
func (p *planner) draining(id raft.NodeID) bool {
	n, _ := p.state.node(id)
	return n.State == shardmap.NodeDraining
}

// allLive reports whether all nodes of a group respond.
func (p *planner) allLive(g Group) bool {
	return !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return !p.observedNode(m.Node).Alive })
}
