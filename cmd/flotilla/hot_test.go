package main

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
