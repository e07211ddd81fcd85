package planner

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// drawLoads gives a few shards a high load, and all others a low one.
func drawLoads(t *rapid.T, shards int) map[shardmap.ShardID]topology.ShardLoad {
	loads := make(map[shardmap.ShardID]topology.ShardLoad)
	baseLoad := rapid.Uint64Range(0, 200).Draw(t, "usual")
	for i := range shards {
		loads[shardmap.ShardID(i)] = topology.ShardLoad{Shard: shardmap.ShardID(i), Reads: baseLoad, Bytes: baseLoad * 100}
	}
	for range rapid.IntRange(0, 6).Draw(t, "hot") {
		i := shardmap.ShardID(rapid.IntRange(0, shards-1).Draw(t, "shard"))
		loads[i] = topology.ShardLoad{Shard: i, Reads: baseLoad, Writes: rapid.Uint64Range(0, 50_000).Draw(t, "writes")}
	}
	return loads
}

// loadsAt returns the loads of a group's shards as its leader would report them.
func loadsAt(s *topology.State, g raft.GroupID, loads map[shardmap.ShardID]topology.ShardLoad) []topology.ShardLoad {
	var groupLoads []topology.ShardLoad
	for _, shard := range s.ShardsOf(g) {
		if l := loads[shard]; totalOf(l) > 0 {
			groupLoads = append(groupLoads, l)
		}
	}
	return groupLoads
}

// loadWorld is a cluster in which all groups are healthy and complete every operation at once.
type loadWorld struct {
	topologytest.Cluster
	loads map[shardmap.ShardID]topology.ShardLoad
}

func (w *loadWorld) observe() topology.Observed {
	o := topology.Observed{Quiet: topology.LoadSettleTime}
	for _, n := range w.State.Nodes {
		o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Alive: true, Ready: true, Cores: 1})
	}
	for _, g := range w.State.Groups {
		observed := topology.ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: g.Members[0].Node, Hold: true,
			Measured: topology.LoadSettleTime, Over: topology.LoadSettleTime, Loads: loadsAt(w.State, g.ID, w.loads)}
		for _, m := range g.Members {
			observed.Members = append(observed.Members, topology.ObservedMember{Member: m})
		}
		o.Groups = append(o.Groups, observed)
	}
	return o
}

// No shard moves if the loads are too uncertain. Only the first case, the control, moves any.
func TestLoadsThatMoveNothing(t *testing.T) {
	for i, c := range []struct {
		name    string
		distort func(*topology.Observed)
	}{
		{"all is known", func(*topology.Observed) {}},
		{"its leader is new", func(o *topology.Observed) { o.Groups[1].Measured = topology.LoadSettleTime - 1 }},
		{"all other leaders are new", func(o *topology.Observed) {
			for i := 2; i < len(o.Groups); i++ {
				o.Groups[i].Measured = topology.LoadSettleTime - 1
			}
		}},
		{"no other group has reported", func(o *topology.Observed) { o.Groups = o.Groups[:2] }},
		{"the load is at a former owner", func(o *topology.Observed) { o.Groups[1].Loads, o.Groups[2].Loads = nil, o.Groups[1].Loads }},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newEightGroups(t, 3 /* nodes */, 8 /* cores */, mb)
			f.spread(f.reads, f.state.Groups[1].ID, 0.95)
			f.distort = c.distort
			before := f.state.Config().Num
			f.run(5 * time.Minute)
			if hasMoved := f.state.Config().Num != before; hasMoved != (i == 0) {
				t.Errorf("got hasMoved = %v, want the opposite: %+v", hasMoved, f.tally)
			}
		})
	}
}
