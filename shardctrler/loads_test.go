package shardctrler

import (
	"reflect"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestReadsAtFollowersCount(t *testing.T) {
	atLeader := []*flotillav1.ShardLoad{{Shard: 7, ReadsPerS: 100, LocalReadsPerS: 40, HotKeys: []*flotillav1.HotKey{{Key: []byte("a"), Share: 1}}}}
	atFollowers := []*flotillav1.ShardLoad{{Shard: 7, ReadsPerS: 300, HotKeys: []*flotillav1.HotKey{{Key: []byte("b"), Share: 0.5}, {Key: []byte("a"), Share: 0.5}}}}
	reports := []*flotillav1.NodeReport{
		{NodeId: 1, Groups: []*flotillav1.GroupStatus{{Id: 2}}, Loads: []*flotillav1.GroupLoad{{Group: 2, Shards: atLeader}}},
		{NodeId: 2, FollowerLoads: []*flotillav1.GroupLoad{{Group: 2, Shards: atFollowers, RequestsPerS: 302.5}}},
	}
	if loads := observedGroups(reports)[0].Loads; len(loads) != 1 || loads[0].Reads != 400 {
		t.Errorf("the planner sees %+v, want 400 reads", loads)
	}
	m := &shardmap.Map{Shards: slices.Repeat([]shardmap.Assignment{{Group: 2}}, 8)}
	shown := groupLoads(m, []*flotillav1.GroupStatus{{Id: 2, LeaderNode: 1}}, []nodeResponse{{node: 1, report: reports[0]}, {node: 2, report: reports[1]}})
	if len(shown) != 1 || shown[0].Shards[0].ReadsPerS != 400 || shown[0].RequestsPerS != 402.5 {
		t.Errorf("the status has %v, want 400 reads, and 402.5 requests in all", shown)
	}
	if keys := sumByShard(atLeader, atFollowers)[0].HotKeys; len(keys) != 2 || string(keys[0].Key) != "a" || keys[0].Share != 0.625 {
		t.Errorf("the hottest keys are %v, want two, with a first at a share of 0.625", keys)
	}
}

func TestThePlannerSeesTimes(t *testing.T) {
	loads := []*flotillav1.GroupLoad{{Group: 2, Shards: []*flotillav1.ShardLoad{{Shard: 7, ReadsPerS: 2, TimedUsPerS: 500}}}}
	reports := []*flotillav1.NodeReport{
		{NodeId: 1, Cores: 2, Groups: []*flotillav1.GroupStatus{{Id: 2}}, Loads: loads, Vitals: &flotillav1.Vitals{BusyCores: 0.5}},
		{NodeId: 2, FollowerLoads: loads},
	}
	o := topology.Observed{Nodes: []topology.ObservedNode{{ID: 1}}, Groups: observedGroups(reports)}
	new(capacities).addTo(new(topology.State), reports, &o)
	load, node := topology.ShardLoad{Shard: 7, Reads: 4}, topology.ObservedNode{ID: 1, Cores: 2, MovesMax: planner.MovesPerNodeMax, BusyMillicores: 500}
	load.SetCost(1000, 520)
	if o.Groups[0].Loads[0] != load || !reflect.DeepEqual(o.Nodes[0], node) {
		t.Errorf("the planner sees %+v, want %+v and %+v", o, load, node)
	}
}

func TestThreeNodesShareTwoCores(t *testing.T) {
	for name, test := range map[string]struct {
		busy [3]float32
		dead raft.NodeID
		want [3]uint64
	}{
		"idle":     {want: [3]uint64{666, 666, 666}},
		"all busy": {busy: [3]float32{0.625, 0.625, 0.625}, want: [3]uint64{666, 666, 666}},
		"one busy": {busy: [3]float32{0.75, 0.125, 0.125}, want: [3]uint64{1500, 666, 666}},
		"one dead": {busy: [3]float32{0.5, 0.5, 0.25}, dead: 3, want: [3]uint64{1000, 1000, 666}},
	} {
		s, o := new(topology.State), new(topology.Observed)
		s.Nodes = make([]topology.Node, 3)
		var reports []*flotillav1.NodeReport
		for i, busy := range test.busy {
			id := raft.NodeID(i + 1)
			s.Nodes[i].ID, s.Nodes[i].Addr = id, "host:7000"
			o.Nodes = append(o.Nodes, topology.ObservedNode{ID: id, Alive: id != test.dead})
			reports = append(reports, &flotillav1.NodeReport{NodeId: uint64(id), Cores: 2, Vitals: &flotillav1.Vitals{BusyCores: busy}})
		}
		new(capacities).addTo(s, reports, o)
		for i, want := range o.Nodes {
			want.Cores = 1
			want.HostShareMillicores = test.want[i]
			if !reflect.DeepEqual(o.Nodes[i], want) {
				t.Errorf("%s: got %+v, want %+v", name, o.Nodes[i], want)
			}
		}
	}
}
