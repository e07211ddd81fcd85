package shardmap

import (
	"iter"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// Replicas yields the replicas that a node has to run, sorted by group.
func (m *Map) Replicas(node raft.NodeID) iter.Seq[raft.ReplicaKey] {
	return func(yield func(raft.ReplicaKey) bool) {
		for i := range m.Groups {
			g := &m.Groups[i]
			for _, member := range g.Members {
				if member.Node == node && !yield(raft.ReplicaKey{Group: g.ID, Replica: member.Replica}) {
					return
				}
			}
		}
	}
}

// First returns the membership that a replica starts with. The group's first replicas are those with which it was
// created. Each of them starts with all of them as voters. Any other replica gets a membership with epoch 0: it
// starts empty, and cannot vote until the group's leader adds it. The field Member.First is cleared for all members at
// the group's first membership change, so either all first replicas are marked or none is.
func (g Group) First(replica raft.ReplicaID) raft.Membership {
	if !slices.ContainsFunc(g.Members, func(m Member) bool { return m.First && m.Replica == replica }) {
		return raft.Membership{}
	}
	first := raft.Membership{Epoch: 1}
	for _, m := range g.Members {
		if m.First {
			first.Voters = append(first.Voters, raft.Member{Replica: m.Replica, Node: m.Node})
		}
	}
	return first
}

// Merge combines the map that a node has with another one. The map with the higher revision wins, except that each
// shard keeps the assignment with the higher generation. A map of another cluster is ignored. Either map may be
// nil.
func Merge(old, update *Map) *Map {
	switch {
	case update == nil:
		return old
	case old == nil:
		return update
	case old.ClusterID != update.ClusterID:
		return old
	}
	newer, older := update, old
	if old.Revision >= update.Revision {
		newer, older = old, update
	}
	return newer.withHigherGenerations(older)
}

// withHigherGenerations returns m with those assignments of the other map that have a higher
// generation, or m itself if there are none.
func (m *Map) withHigherGenerations(other *Map) *Map {
	if len(m.Shards) > 0 && len(other.Shards) > 0 && &m.Shards[0] == &other.Shards[0] {
		return m
	}
	merged := m
	for s := range min(len(m.Shards), len(other.Shards)) {
		if other.Shards[s].Generation <= m.Shards[s].Generation {
			continue
		}
		if merged == m {
			clone := *m
			clone.Shards = append([]Assignment(nil), m.Shards...)
			merged = &clone
		}
		merged.Shards[s] = other.Shards[s]
	}
	return merged
}

// LikelyLeaders returns the nodes that may lead the group, most likely first and without duplicates. The order is:
// the non-zero hints, the preferred leader, the voters, and the learners, which may have become voters in the
// meantime.
func (g *Group) LikelyLeaders(hints ...raft.NodeID) (nodes []raft.NodeID) {
	add := func(node raft.NodeID) {
		if node != 0 && !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	for _, hint := range hints {
		add(hint)
	}
	add(g.Preferred)
	for _, wantLearners := range [...]bool{false, true} {
		for _, m := range g.Members {
			if m.Learner == wantLearners {
				add(m.Node)
			}
		}
	}
	return nodes
}
