package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// groupsWithPending returns the groups with a pending operation, except Settle, which any other operation may replace.
func groupsWithPending(s *topology.State) map[raft.GroupID]bool {
	pending := make(map[raft.GroupID]bool, len(s.Operations))
	for _, o := range s.Operations {
		if _, isSettle := o.Body.(topology.Settle); isSettle {
			continue
		}
		if group, ok := o.Group(); ok {
			pending[group] = true
		}
	}
	return pending
}

// stalledGroups returns the sources and targets of stalled moves.
func stalledGroups(s *topology.State) map[raft.GroupID]bool {
	groups := make(map[raft.GroupID]bool)
	for i := range s.Moves {
		if m := &s.Moves[i]; m.Active() && m.Stalled {
			groups[m.From], groups[m.To] = true, true
		}
	}
	return groups
}

// allShardsLocated reports whether every shard is known to be in the group that the table names.
func allShardsLocated(s *topology.State) bool {
	if len(s.Doubts) == 0 {
		return true
	}
	return len(s.MissingShards()) == 0 && !slices.ContainsFunc(s.Shards, func(assignment shardmap.Assignment) bool {
		return assignment.Group == 0 || s.Unsettled(assignment.Group)
	})
}

// isGone reports whether a replica is a member of the group although no node runs it. That happens if the group added
// the replica after the config group had given up the membership change.
func isGone(g topology.Group, id raft.ReplicaID) bool {
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Replica == id && m.Gone })
}
