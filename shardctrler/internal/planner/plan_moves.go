package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// planCopies plans the transfers of data (copies): moves of shards between groups, and new replicas. It collects the needed
// ones in a queue, lets the queue choose which run now, and last moves replicas to even out the nodes.
func (p *planner) planCopies() {
	p.queue = newCopyQueue(p)
	p.queue.moves.collect()
	p.planReplicas()
	p.queue.schedule()
	p.balanceReplicas()
}

// startMove plans to record the move of a shard.
func (p *planner) startMove(shard shardmap.ShardID, from, to raft.GroupID) {
	// Later configs may have come while the shard waited for its turn.
	config, isKnown := assignedSince(p.state, shard)
	if !isKnown || config.Num == 1 {
		config = p.state.Config()
	}
	p.add(topology.StartMove{Shard: shard, From: from, To: to, Generation: p.state.Shards[shard].Generation}, "config %d: %s", config.Num, config.Reason)
}

func (p *planner) warnOfDamagedShards(shards int) {
	if shards > 0 {
		p.warn("%s cannot move, because their old or new group has no whole replica", phrase.Count(shards, "shard"))
	}
}

// warnOfFullDisks warns of shards that lack room. A move frees space soon after it has ended, so there is no warning
// while other shards are moving or have just moved.
func (p *planner) warnOfFullDisks(shards int, bytes int64) {
	if shards > 0 && p.observed.Quiet >= topology.LoadSettleTime {
		p.warn("%s with %s cannot move, because a disk would be more than %.0f %% full: add nodes, enlarge disks or delete data",
			phrase.Count(shards, "shard"), bytesize.Text(bytes), 100*fillMax)
	}
}

// isLeavingDrainedNode reports whether a group has a replica on a node that is being drained, and another node can take
// that replica. Shards that are to move into the group wait until the replica has moved, because they would otherwise
// be copied twice.
func (view *clusterView) isLeavingDrainedNode(g topology.Group) bool {
	if !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return view.isDraining(m.Node) }) {
		return false
	}
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner }) ||
		slices.ContainsFunc(view.liveCandidates, func(s CandidateNode) bool { return !g.HasMember(s.ID) && view.hasRoom(s.ID, g.ID) })
}

// isDraining reports whether a node is up and being drained.
func (view *clusterView) isDraining(id raft.NodeID) bool {
	n, _ := view.state.Node(id)
	return n.State == shardmap.NodeDraining
}

// allRespond reports whether all nodes of a group respond.
func (view *clusterView) allRespond(g topology.Group) bool {
	return !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return !view.observedNode(m.Node).Alive })
}
