package planner

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// growingFleet returns a fleet whose new groups have just begun to get their shards, and the order that drains its new nodes.
func growingFleet(t *testing.T, oldNodes, newNodes int) (f *timedFleet, takeBack func()) {
	policy := topology.Init{Shards: 256, Replicas: 3, Groups: 4, AutoGroups: true}
	f = withTime(newFleet(t, policy, gb, machines(oldNodes, "abc", 2, 200*gb)))
	takeBack = joinAndDrain(machines(newNodes, "abc", 2, 200*gb))(f)
	for !slices.ContainsFunc(f.state.Moves, topology.Move.MayYield) {
		f.tick()
	}
	return f, takeBack
}

func TestADrainRemovesNoGroupsThatASilentNodeNeeds(t *testing.T) {
	f, _ := growingFleet(t, 6, 6)
	isSilent := func(n topology.Node) bool { return n.ID == 1 || n.ID == 4 }
	f.silence(time.Second, isSilent)
	f.mustOrder(topology.DrainNodes{Nodes: []raft.NodeID{12}})
	f.run(2)
	last := f.state.LastGroup
	f.silence(0, isSilent)
	f.run(2000)
	if f.state.LastGroup != last {
		t.Errorf("%d groups were added again when the nodes had returned", f.state.LastGroup-last)
	}
}

func TestAShardReturnsIfItsRemovedGroupGetsItAfterAll(t *testing.T) {
	f, takeBack := growingFleet(t, 3, 3)
	takeBack()
	f.commit(f.observe(), Plan(f.state, f.observe()))
	late := f.state.MovesUnderWay()
	for _, m := range late {
		if !m.Cancel {
			t.Fatalf("move %d is not cancelled", m.ID)
		}
		f.report([]topology.Command{topology.ReportMove{Move: m.ID, State: topology.MoveDone, Bytes: -1}})
	}
	f.run(2000)
	for _, m := range late {
		if _, exists := f.state.Group(m.To); exists || f.state.Shards[m.Shard].Group != m.From {
			t.Errorf("shard %d is in group %d, want %d; group %d still exists: %v", m.Shard, f.state.Shards[m.Shard].Group, m.From, m.To, exists)
		}
	}
}

func TestTheRemovalOfAnEmptyGroupMovesNoShard(t *testing.T) {
	f := withTime(newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 4}, gb, machines(4, "a", 2, 200*gb)))
	// The groups then have equal sizes, but unequal numbers of shards.
	f.shardBytes[0] = gb / 4
	f.settle()
	before := f.state.Owners()
	takeBack := addGroupsAndRemove(1)(f)
	f.mustOrder(topology.CancelAllMoves{})
	takeBack()
	if owners := f.state.Owners(); !slices.Equal(owners, before) {
		t.Errorf("the owners are %v, want %v", owners, before)
	}
}

// BenchmarkUndoneGrowth measures a cluster of 205 nodes and 1,025 groups, of which half are new and are drained again. For the
// stall watch, all moves have stalled.
func BenchmarkUndoneGrowth(b *testing.B) {
	policy := topology.Init{Shards: 16384, Replicas: 3, Groups: 4, AutoGroups: true}
	all := machines(205, "abc", 40 /* cores */, 1000*gb)
	f := withTime(newFleet(b, policy, 1000*gb, all[:102]))
	takeBack := joinAndDrain(all[102:])(f)
	for !slices.ContainsFunc(f.state.Moves, topology.Move.MayYield) {
		f.tick()
	}
	measure := func(name string) {
		in := StallInput{Now: time.UnixMilli(f.state.Time), State: f.state, Observed: f.observe()}
		b.Run(name+"/plan", func(b *testing.B) {
			for b.Loop() {
				Plan(in.State, in.Observed)
			}
		})
		b.Run(name+"/undo", func(b *testing.B) {
			for b.Loop() {
				p := newPlanner(in.State, in.Observed)
				p.undoGrowth(p.demand())
			}
		})
		b.Run(name+"/stalls", func(b *testing.B) {
			var watch StallWatch
			watch.Update(in)
			for b.Loop() {
				in.Now = in.Now.Add(StallAfter)
				watch.Update(in)
			}
		})
	}
	measure("growing")
	takeBack()
	measure("drained")
}
