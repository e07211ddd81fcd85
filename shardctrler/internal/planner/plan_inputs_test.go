package planner

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// restart makes a node silent for a time. Its hardware is unknown in the meantime, as it would be if the config group
// had got a new leader.
func (f *fleet) restart(id raft.NodeID, duration time.Duration) {
	f.t.Helper()
	before := f.observed.Nodes[id-1]
	for _, silent := range []time.Duration{topology.DownAfter / 2, duration} {
		f.observed.Nodes[id-1] = topology.ObservedNode{ID: id, Silent: silent}
		f.settle()
	}
	f.observed.Nodes[id-1] = before
	f.settle()
}

func TestARollingRestartMovesNothing(t *testing.T) {
	for nodes := 3; nodes <= 11; nodes++ {
		for _, cores := range []uint64{2, 6} {
			f := newFleet(t, topologytest.AutoGroups(128 /* shards */), 10*gb, machines(nodes, "abc", cores, 100*gb))
			for _, n := range f.state.Nodes {
				f.restart(n.ID, time.Minute)
			}
			if copies := f.settleAndCountCopies(); copies != 0 {
				t.Errorf("%d nodes with %d cores: the data was copied %.2f times", nodes, cores, copies)
			}
		}
	}
}

func TestClientsAreNotSentToARestartingNode(t *testing.T) {
	f := newFleet(t, fixedGroups(6), gb, machines(3, "abc", 2 /* cores */, 100*gb))
	f.silence(time.Minute, inZone("a"))
	f.settle()
	for _, g := range f.state.Map().Groups[1:] {
		if g.Preferred <= 1 {
			t.Errorf("the map prefers node %d for group %d", g.Preferred, g.ID)
		}
	}
}

func TestOneLargerMachineMovesNothing(t *testing.T) {
	for _, nodes := range []int{3, 6, 9} {
		f := newFleet(t, topologytest.AutoGroups(1024 /* shards */), 10*gb, machines(nodes, "abc", 4 /* cores */, 100*gb))
		f.observed.Nodes[1].Cores = 64
		if copies := f.settleAndCountCopies(); copies != 0 {
			t.Errorf("%d nodes: the data was copied %.2f times", nodes, copies)
		}
	}
}

func TestHalfACoreCountsAsHalf(t *testing.T) {
	f := newFleet(t, fixedGroups(18), gb, machines(3, "abc", 2 /* cores */, 100*gb))
	f.observed.Nodes[0].Millicores = 500
	f.settle()
	led := slices.DeleteFunc(slices.Clone(f.state.Groups), func(g topology.Group) bool { return g.Preferred != 1 })
	if len(led) != 2 {
		t.Errorf("with a ninth of the cores, node 1 leads %d of 18 groups", len(led))
	}
}

func TestAMoveOnTheSameNodesNeedsRoom(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 16, Replicas: 3, Groups: 2}, 12*gb, machines(3, "abc", 2 /* cores */, 100*gb))
	f.shardBytes[0] = 44 * gb
	if err := f.order(topology.OrderMove{Shard: 0, To: 3}); err == nil || !strings.Contains(err.Error(), "no room for shard 0") {
		t.Fatalf("the order to move the large shard returned %v, want a refusal for lack of room", err)
	}
	f.mustOrder(topology.OrderMove{Shard: 2, To: 3})
	f.mustOrder(topology.RemoveGroup{Group: 2})
	f.settle()
	if len(f.state.ShardsOf(2)) != 1 || len(f.notes.Warnings) != 1 {
		t.Fatalf("group 2 has the shards %v, and the warnings are %q; want one shard and one warning", f.state.ShardsOf(2), f.notes.Warnings)
	}
	f.shardBytes[0] = 20 * gb
	f.settle()
	if len(f.state.ShardsOf(2)) != 0 {
		t.Errorf("the shard does not move although it fits: %q", f.notes.Warnings)
	}
}

func TestMovesTakeTurnsForRoomWithoutAWarning(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 16, Replicas: 3, Groups: 2}, 75*gb, machines(3, "abc", 2 /* cores */, 100*gb))
	f.mustOrder(topology.RemoveGroup{Group: 2})
	for f.step() && len(f.notes.Warnings) == 0 {
	}
	if len(f.state.ShardsOf(2)) > 0 {
		t.Errorf("group 2 has the shards %v, and the warnings are %q; want all shards moved without a warning", f.state.ShardsOf(2), f.notes.Warnings)
	}
}

func TestAFullClusterCanGrow(t *testing.T) {
	for _, shards := range []uint64{16, 256} {
		for newNodes := 1; newNodes <= 3; newNodes++ {
			f := newFleet(t, topologytest.AutoGroups(shards), 92*gb, machines(3, "a", 2 /* cores */, 100*gb))
			f.join(machines(newNodes, "a", 2 /* cores */, 100*gb)...)
			f.settle()
			f.checkDisks("afterwards")
			if waiting := f.state.MovesToPlan(); waiting > 0 {
				t.Errorf("with %d more nodes, %d of %d shards wait", newNodes, waiting, shards)
			}
		}
	}
}
