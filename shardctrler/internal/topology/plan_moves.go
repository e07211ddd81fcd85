package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// planMoves starts moves for the shards that one group serves and that the config assigns to another.
func (p *planner) planMoves() {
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
	if heldShards > 0 {
		p.warn("%d shards cannot move, because their old or new group has no whole replica", heldShards)
	}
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
	config := p.state.Config()
	blockedShards, blockedBytes := 0, int64(0)
	// A move frees space soon after it has ended. So there is no warning about shards that lack room while other shards
	// are moving or have just moved.
	isProgressing := p.observed.Quiet < loadSettleTime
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
		p.addMove(m.from, m.to, bytes)
		isProgressing = true
		p.add(StartMove{Shard: m.shard, From: m.from, To: m.to, Generation: p.state.Shards[m.shard].Generation},
			"config %d: %s", config.Num, config.Reason)
	}
	if blockedShards > 0 && !isProgressing {
		p.warn("%d shards with %s cannot move, because a disk would be more than %.0f %% full: add nodes, enlarge disks or delete data",
			blockedShards, bytesize.Text(blockedBytes), 100*fillMax)
	}
}

// isLeavingDrainedNode reports whether a group has a replica on a node that is being drained, and another node can take
// that replica. Shards that are to move into the group wait until the replica has moved, because they would otherwise
// be copied twice.
func (view *clusterView) isLeavingDrainedNode(g Group) bool {
	if !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return view.isDraining(m.Node) }) {
		return false
	}
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner }) ||
		slices.ContainsFunc(view.liveCandidates, func(s CandidateNode) bool { return !hasMember(g, s.ID) && view.hasRoom(s.ID, g.ID) })
}

// isDraining reports whether a node is up and being drained.
func (view *clusterView) isDraining(id raft.NodeID) bool {
	n, _ := view.state.node(id)
	return n.State == shardmap.NodeDraining
}

// allRespond reports whether all nodes of a group respond.
func (view *clusterView) allRespond(g Group) bool {
	return !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return !view.observedNode(m.Node).Alive })
}
