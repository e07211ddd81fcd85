package managecmd

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

func TestHotKeysHaveTheirPlainNames(t *testing.T) {
	shard := &flotillav1.ShardLoad{ReadsPerS: 100, HotKeys: []*flotillav1.HotKey{
		{Key: []byte("cart"), Share: 0.5, Type: "string", Size: 7}, {Key: keyname.InDatabase(3, []byte("cart")), Share: 0.25, Type: "list", Size: 1_000_000},
	}}
	shards := shardsByLoad([]*flotillav1.GroupLoad{{Group: 2, Shards: []*flotillav1.ShardLoad{shard}}})
	if k := shards[0].HotKeys[1]; k.Key != "cart" || k.Encoding != "utf-8" || k.Database != 3 || k.Type != "list" || k.Size != 1_000_000 {
		t.Errorf("got %+v, want the list cart in database 3", k)
	}
	var out strings.Builder
	if err := printHot(&out, shards); err != nil || !strings.Contains(out.String(), `"cart" 50% "cart" in database 3 (list of 1000000) 25%`) {
		t.Errorf("got %q, %v; want both keys with their shares", out.String(), err)
	}
}

func TestHotShardsOfGroupsWithoutALeaderAreUnknown(t *testing.T) {
	s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{{Id: 1}, {Id: 2, Shards: 8}, {Id: 3, Shards: 8, LeaderNode: 1}}}
	if got := idsText(groupsWithoutLeader(s)); got != "2" {
		t.Errorf("got groups %s, want 2", got)
	}
}

func TestShardsWithoutTimedRequestsRankByTheirFixedCost(t *testing.T) {
	shards := shardsByLoad([]*flotillav1.GroupLoad{
		{Group: 2, Shards: []*flotillav1.ShardLoad{{Shard: 0, ReadsPerS: 5, TimedUsPerS: 500}, {Shard: 1, ReadsPerS: 2, TimedUsPerS: 900_000}}},
		{Group: 3, Shards: []*flotillav1.ShardLoad{{Shard: 2, ReadsPerS: 150, WritesPerS: 50, BytesPerS: 40 << 10}}},
	})
	for i, want := range [][2]uint64{{2, 900_020}, {210, 2100}, {5, 550}} {
		if got := [2]uint64{shards[i].Load, shards[i].CostUsPerS}; got != want {
			t.Errorf("row %d has the load and cost %v, want %v", i, got, want)
		}
	}
	var out strings.Builder
	if err := printHot(&out, shards); err != nil || !strings.Contains(out.String(), " 90.0% ") {
		t.Errorf("got %q, %v; want 90.0%% of a core", out.String(), err)
	}
}

func TestTheShareOfAShardCountsUnlistedShards(t *testing.T) {
	shards := shardsByLoad([]*flotillav1.GroupLoad{{Group: 2, RequestsPerS: 8, Shards: []*flotillav1.ShardLoad{{WritesPerS: 1}}}})
	if got := shards[0].Share; got != 0.125 {
		t.Errorf("one of eight requests has a share of %v", got)
	}
}
