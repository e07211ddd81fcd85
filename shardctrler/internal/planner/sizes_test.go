package planner

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A store counts whole blocks, so the estimates of nearly empty groups differ by large factors. That must not
// change their weights. A busy store has dozens of overlapping files, and counts a block of each.
func TestAFewBlocksMakeNoGroupHeavy(t *testing.T) {
	const groups, shardsOfGroup, block = 8192, 8, 16 << 10
	s := &topology.State{Groups: make([]topology.Group, groups)}
	var o topology.Observed
	for id := range raft.GroupID(groups) {
		o.Groups = append(o.Groups, topology.ObservedGroup{ID: id, Size: topology.GroupSize{Known: true}})
		for range shardsOfGroup {
			s.Shards = append(s.Shards, shardmap.Assignment{Group: id})
		}
	}
	o.Groups[0].Size.Usual = 30 * block / shardsOfGroup
	o.Groups[1].Size.Usual = 128 * block / shardsOfGroup
	z := sizesOf(s, o)
	if few, many := z.weight(0), z.weight(shardsOfGroup); few != 1 || many < 2 {
		t.Errorf("a shard weighs %.1f in a group of 30 blocks, and %.1f in one of 128", few, many)
	}
}
