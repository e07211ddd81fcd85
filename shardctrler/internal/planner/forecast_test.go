package planner

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A dry run predicts what really happens.
func TestPredict(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newPlanWorld(t)
		for i := range rapid.IntRange(3, 7).Draw(t, "nodes") {
			reg := topologytest.RegistrationOf(fmt.Sprint("n", i))
			reg.Zone = fmt.Sprint("z", rapid.IntRange(1, w.zones).Draw(t, "zone"))
			w.Apply(topology.Register{Registration: reg})
		}
		w.settle()
		if len(w.State.Configs) == 0 {
			return
		}
		node := raft.NodeID(rapid.IntRange(1, len(w.State.Nodes)).Draw(t, "node"))
		whatIf := WhatIf{}
		switch rapid.IntRange(0, 3).Draw(t, "what") {
		case 0:
			whatIf.Command = topology.DrainNode{Node: node}
		case 1:
			whatIf.Lose = []raft.NodeID{node}
		case 2:
			whatIf.Add = []string{"z1"}
		default:
			whatIf.Command = topology.RemoveGroup{Group: raft.GroupID(rapid.IntRange(2, 7).Draw(t, "group"))}
		}
		before := w.State
		forecast, err := Predict(t.Context().Err, before, w.observe(), whatIf)
		if w.State != before {
			t.Fatal("Predict changed the state")
		}
		if err != nil {
			if answer := w.Apply(whatIf.Command); answer == nil {
				t.Fatalf("%+v is refused in the dry run (%v), but then accepted", whatIf, err)
			}
			return
		}
		for _, id := range whatIf.Lose {
			w.dead[id] = true
			if w.leader(raft.ConfigGroup) == 0 {
				return
			}
		}
		for _, zone := range whatIf.Add {
			w.Apply(topology.Register{Registration: topology.Registration{RandomID: "what-if-new-1", Name: "new-1", Zone: zone, Addr: "new-1:0"}})
		}
		if whatIf.Command != nil {
			w.Apply(whatIf.Command)
		}
		w.settle()
		var shards []ShardChange
		for i, assignment := range before.Shards {
			if to := w.State.Shards[i]; to.Group != assignment.Group {
				shards = append(shards, ShardChange{Shard: shardmap.ShardID(i), From: assignment.Group, To: to.Group})
			}
		}
		if !reflect.DeepEqual(shards, forecast.Shards) {
			t.Fatalf("%+v: the dry run predicted the moves %v, but the real ones were %v", whatIf, forecast.Shards, shards)
		}
		for _, l := range forecast.Leaders {
			if slices.Contains(forecast.Waits, fmt.Sprintf("group %d would have no majority", l.Group)) {
				t.Fatalf("%+v: node %d is predicted to lead group %d, which has no majority", whatIf, l.To, l.Group)
			}
		}
		for _, r := range forecast.Replicas {
			g, _ := w.State.Group(r.Group)
			if after := nodesOf(g.Members); !slices.Equal(after, r.After) && len(after)+len(r.After) > 0 {
				t.Fatalf("%+v: group %d was predicted on %v, but is on %v", whatIf, r.Group, r.After, after)
			}
		}
	})
}

// A dry run completes for a cluster with the maximum number of shards.
func TestPredictManyShards(t *testing.T) {
	r := topologytest.NewServingCluster()
	r.MustApply(t, topologytest.InitCommand(shardmap.ShardsMax, 1, 4))
	for range 4 {
		r.MustApply(t, topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
		for _, o := range r.State.Operations {
			r.MustApply(t, topology.Finish{Operation: o.ID, Done: true})
		}
	}
	forecast, err := Predict(t.Context().Err, r.State, topologytest.AllUp(r.State), WhatIf{Command: topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1}}}}})
	if want := shardmap.ShardsMax / 5; err != nil || len(forecast.Waits) > 0 || len(forecast.Shards) != want {
		t.Errorf("the dry run moves %d shards, want %d; remaining problems: %v; error: %v", len(forecast.Shards), want, forecast.Waits, err)
	}
}

// A node that a dry run adds supports the level of the cluster.
func TestPredictANodeAtEachLevel(t *testing.T) {
	r := afterBringUp(t)
	for _, raise := range []topology.Command{nil, topology.RaiseLevel{Level: protocol.Level9, Nodes: []raft.NodeID{1, 2, 3, 4}}} {
		if raise != nil {
			r.MustApply(t, raise)
		}
		if _, err := Predict(t.Context().Err, r.State, topologytest.AllUp(r.State), WhatIf{Add: []string{"z"}}); err != nil {
			t.Errorf("at level %d, a dry run that adds a node failed: %v", r.State.FeatureLevel(), err)
		}
	}
}
