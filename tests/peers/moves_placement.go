package main

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// This file follows where the shards of a cluster are stored. It counts shards instead of bytes, because all have about the
// same size, and a count does not depend on how a release encodes them.

// shardCopy is a shard at one replica of a group.
type shardCopy struct{ shard, group, replica uint64 }

// placement is what the shard maps have shown since a move began.
type placement struct {
	first, last *flotillav1.ShardMap
	// seen has all copies that any of the maps has listed, also those that were later deleted.
	seen map[shardCopy]bool
	// copiesAtFirst is the size of seen after the first map.
	copiesAtFirst int
}

func newPlacement(m *flotillav1.ShardMap) *placement {
	p := &placement{first: m, seen: make(map[shardCopy]bool)}
	p.observe(m)
	p.copiesAtFirst = len(p.seen)
	return p
}

func (p *placement) observe(m *flotillav1.ShardMap) {
	if p.last != nil && m.Revision <= p.last.Revision {
		return
	}
	p.last = m
	eachCopy(m, func(c shardCopy, _ *flotillav1.GroupMember) { p.seen[c] = true })
}

func eachCopy(m *flotillav1.ShardMap, f func(shardCopy, *flotillav1.GroupMember)) {
	members := make(map[uint64][]*flotillav1.GroupMember)
	for _, g := range m.Groups {
		members[g.Id] = g.Members
	}
	for shard, a := range m.Shards {
		for _, member := range members[a.Group] {
			f(shardCopy{uint64(shard), a.Group, member.ReplicaId}, member)
		}
	}
}

// copied returns how much has been stored anew, as a multiple of the cluster's data.
func (p *placement) copied() float64 {
	return float64(len(p.seen)-p.copiesAtFirst) / float64(len(p.first.Shards))
}

// sharesOf returns what some nodes store, as multiples of the mean of all nodes. Learners are not complete, and do not count.
func (p *placement) sharesOf(names []string) (shares []float64) {
	byNode, all := make(map[uint64]int), 0
	eachCopy(p.last, func(_ shardCopy, member *flotillav1.GroupMember) {
		if !member.Learner {
			byNode[member.NodeId]++
			all++
		}
	})
	for _, n := range p.last.Nodes {
		if slices.Contains(names, n.Name) {
			shares = append(shares, float64(byNode[n.Id]*len(p.last.Nodes))/float64(all))
		}
	}
	return shares
}

// haveTheirShare reports whether each of the nodes stores at least nine tenths of the mean.
func (p *placement) haveTheirShare(names []string) bool {
	shares := p.sharesOf(names)
	return len(shares) == len(names) && slices.Min(shares) >= 0.9
}

// areEmpty reports whether the nodes store no shard.
func (p *placement) areEmpty(names []string) bool {
	return !slices.ContainsFunc(p.sharesOf(names), func(share float64) bool { return share > 0 })
}
