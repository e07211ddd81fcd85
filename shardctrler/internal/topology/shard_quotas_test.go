package topology_test

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

func TestShardsAreBalanced(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		shards := 1 << rapid.IntRange(0, 9).Draw(t, "bits")
		var groups []raft.GroupID
		for id := raft.GroupID(2); len(groups) < 12 && id < 20; id++ {
			if rapid.Bool().Draw(t, "exists") || (id == 19 && len(groups) == 0) {
				groups = append(groups, id)
			}
		}
		owners := make([]raft.GroupID, shards)
		for i := range owners {
			owners[i] = raft.GroupID(rapid.IntRange(0, 20).Draw(t, "owner"))
		}
		balanced := topology.BalanceShards(owners, nil, groups)
		if !slices.Equal(balanced, topology.BalanceShards(owners, nil, groups)) {
			t.Fatal("the same input gave two different results")
		}
		countsAfter, countsBefore := make(map[raft.GroupID]int), make(map[raft.GroupID]int)
		moved := 0
		for i, g := range balanced {
			if !slices.Contains(groups, g) {
				t.Fatalf("shard %d is assigned to group %d, which does not exist", i, g)
			}
			countsAfter[g]++
			countsBefore[owners[i]]++
			if g != owners[i] {
				moved++
			}
		}
		for _, g := range groups {
			if n := countsAfter[g]; n != shards/len(groups) && n != shards/len(groups)+1 {
				t.Fatalf("group %d has %d of %d shards among %d groups", g, n, shards, len(groups))
			}
		}
		if fewest := shards - topologytest.MostKept(groups, countsBefore, shards); moved != fewest {
			t.Fatalf("%d shards move, but %d would be enough", moved, fewest)
		}
		if again := topology.BalanceShards(balanced, nil, groups); !slices.Equal(again, balanced) {
			t.Fatal("balancing an already balanced assignment moves shards")
		}
	})
}
