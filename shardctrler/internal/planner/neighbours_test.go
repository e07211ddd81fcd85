package planner

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestGroupsGetNeighbouringShardsWithSlots(t *testing.T) {
	const shards = 1024
	// countRuns returns the runs of shards with the same group: in a new cluster, and after it has grown.
	countRuns := func(hash shardmap.Hash) (atFirst, grown int) {
		initCmd := topologytest.AutoGroups(shards)
		initCmd.Hash = hash
		f := newFleet(t, initCmd, 10*gb, machines(3, "abc", 8, 1000*gb))
		runs := func() int { return len(slices.Compact(slices.Clone(f.state.Config().Owners))) }
		atFirst = runs()
		f.join(machines(9, "abc", 8, 1000*gb)...)
		f.settle()
		f.checkEven(hash.String())
		return atFirst, runs()
	}
	if atFirst, grown := countRuns(shardmap.Slots); atFirst != 6 || grown > 32 {
		t.Errorf("with slots there are %d and then %d runs, want 6 for 6 groups, and at most 32 for 24", atFirst, grown)
	}
	if atFirst, _ := countRuns(shardmap.XXHash); atFirst < shards/2 {
		t.Errorf("with xxhash there are %d runs, want the shards to alternate between the groups", atFirst)
	}
}
