package planner

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func wantFact(t *testing.T, x *Explanation, err error, want string) {
	t.Helper()
	if err != nil || !strings.Contains(strings.Join(x.Facts, "\n"), want) {
		t.Errorf("got %+v and the error %v, want the fact %q", x, err, want)
	}
}

func TestExplainWhyThePreferredNodeWaits(t *testing.T) {
	f := maintenanceFleet(t, 3, "a")
	g := f.state.Groups[1]
	f.mustOrder(maintain(g.Preferred))
	f.settle()
	x, err := ExplainGroup(f.state, f.observe(), g.ID)
	wantFact(t, x, err, "preferred, but is in maintenance until")
	f.mustOrder(topology.MaintainNode{Node: g.Preferred, End: true})
	for want, change := range map[string]func(*topology.Observed){
		"can take over now": func(*topology.Observed) {},
		"for up to 30s": func(o *topology.Observed) {
			CopyLeaderHolds(o, topology.Observed{Groups: []topology.ObservedGroup{{ID: g.ID, Hold: true}}})
		},
		"change of members": func(o *topology.Observed) { o.Groups[1].Joint = true },
		"up and ready":      func(o *topology.Observed) { o.Nodes[g.Preferred-1].Ready = false },
	} {
		o := f.observe()
		change(&o)
		x, err := ExplainGroup(f.state, o, g.ID)
		wantFact(t, x, err, want)
	}
}

func TestExplainTheCPUOfAShard(t *testing.T) {
	f := maintenanceFleet(t, 3, "a")
	o := f.observe()
	g := &o.Groups[1]
	shards := f.state.ShardsOf(g.ID)
	g.Measured, g.Loads = time.Minute, []topology.ShardLoad{{Shard: shards[0]}, {Shard: shards[1]}}
	g.Loads[0].SetCost(123_000, 0)
	g.Loads[1].SetCost(400_000, 0)
	x, err := ExplainShard(f.state, o, shards[0])
	wantFact(t, x, err, "its requests use 12.3 % of a core")
}

func TestExplainTheCoresOfANodeThatSharesItsMachine(t *testing.T) {
	f := maintenanceFleet(t, 3, "a")
	o := f.observe()
	o.Nodes[0].Cores, o.Nodes[0].HostShareMillicores, o.Nodes[0].Disk = 1, 666, topology.Disk{Free: 1 << 40, Total: 1 << 40}
	x, err := ExplainNode(f.state, o, o.Nodes[0].ID)
	wantFact(t, x, err, "it has 1 core, its share of a machine with other nodes")
}

func TestNoTextNamesAnEmptyZone(t *testing.T) {
	check := func(text any, err error) {
		t.Helper()
		if s := fmt.Sprintf("%+v", text); err != nil || strings.Contains(s, `zone ""`) {
			t.Errorf("got %s and the error %v, want no empty zone", s, err)
		}
	}
	unzoned := machine{"", 4, 200 * gb}
	f := newFleet(t, fixedGroups(1), gb, slices.Repeat([]machine{unzoned}, 3))
	add, err := AddGroupsCommand(f.state, f.observe(), 1, 0 /* config */)
	check(add, err)
	check(explainPlacement(f.state, add.(topology.AddGroups)).Candidates, nil)

	// Group 2 has a replica on node 1, which has no zone. Nodes 4 and 5 have no replica of it.
	f = newFleet(t, fixedGroups(1), gb, append([]machine{unzoned}, machines(2, "ab", 4, 200*gb)...))
	f.join(machine{"a", 4, 200 * gb}, unzoned, machine{"c", 4, 200 * gb})
	for _, order := range []topology.MoveReplica{{Group: 2, From: 1, To: 4}, {Group: 2, From: 2, To: 5}} {
		refusal := order.CheckZones(f.state, f.state.Groups[1])
		if refusal == nil {
			t.Fatalf("%+v was not refused", order)
		}
		check(refusal, nil)
	}
	f.mustOrder(topology.DrainNode{Node: 1})
	f.mustOrder(topology.DrainNode{Node: 5})
	x, err := ExplainGroup(f.state, f.observe(), 2)
	check(x.Candidates, err)
}
