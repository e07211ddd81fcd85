package sim

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fakeHardware supplies the figures that nodes report in a growth test. It invents disks and cores, and
// shard sizes and loads that the few keys of a run could not produce. Replicas and shards still really move.
type fakeHardware struct {
	diskBytes  map[*node]uint64
	shardBytes uint64
	// loads holds extra reads per second for some shards, on top of baseLoad.
	loads    map[shardmap.ShardID]uint64
	baseLoad uint64

	// copiesMax is the number of copies that the reconciler is told to run, or 0 for the default.
	copiesMax uint64
	// hidesCrashes is true if the nodes do not report their crashes.
	hidesCrashes bool
	// editReport and dropsPull may be nil. They make copies slow, by changing what the nodes report about learners, and
	// by losing the requests of moves.
	editReport func(*flotillav1.NodeReport)
	dropsPull  func(*flotillav1.PullRequest) bool

	partners map[*node]partnerCache
}

// partnerCache lists the nodes that share a group with some node, according to shardMap.
type partnerCache struct {
	shardMap *shardmap.Map
	nodes    map[raft.NodeID]bool
}

// storedBytes returns the size of the replicas that run on a node.
func (m *fakeHardware) storedBytes(n *node) (bytes uint64) {
	for _, s := range n.host.Statuses() {
		if s.Key.Group != raft.ConfigGroup {
			bytes += n.kv.Size(s.Key.Group).GetShards() * m.shardBytes
		}
	}
	return bytes
}

// fillReport writes the invented figures into a node's report.
func (m *fakeHardware) fillReport(n *node, r *flotillav1.NodeReport) {
	if m.editReport != nil {
		m.editReport(r)
	}
	r.Cores = 2
	r.DiskTotal = m.diskBytes[n]
	r.DiskFree = r.DiskTotal - min(r.DiskTotal, m.storedBytes(n))
	for _, g := range r.Groups {
		if g.Size != nil {
			g.Size = &flotillav1.GroupSize{Shards: g.Size.Shards, Bytes: g.Size.Shards * m.shardBytes}
		}
	}
	for _, load := range r.Loads {
		load.Shards = nil
		for shard, placement := range n.control.shardMap.Shards {
			if uint64(placement.Group) == load.Group {
				load.Shards = append(load.Shards, &flotillav1.ShardLoad{Shard: uint64(shard), ReadsPerS: m.baseLoad + m.loads[shardmap.ShardID(shard)]})
			}
		}
	}
}

// pings reports whether node n pings node o. It does if they share a group, or if one of them leads the config group.
// In runs without fakeHardware, all nodes ping each other.
func (m *fakeHardware) pings(n, o *node) bool {
	if n.control.shardMap == nil {
		return false
	}
	cache := m.partners[n]
	if cache.shardMap != n.control.shardMap {
		cache = partnerCache{n.control.shardMap, make(map[raft.NodeID]bool)}
		for _, g := range cache.shardMap.Groups {
			if slices.ContainsFunc(g.Members, func(member shardmap.Member) bool { return member.Node == n.id }) {
				for _, member := range g.Members {
					cache.nodes[member.Node] = true
				}
			}
		}
		m.partners[n] = cache
	}
	if cache.nodes[o.id] || n.control.leaderTerm != nil {
		return true
	}
	return o.up() && o.control.leaderTerm != nil
}
