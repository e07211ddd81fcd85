package planner

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// regroupingFleet returns a cluster whose planner has just planned the moves into new groups.
func regroupingFleet(t *testing.T) *fleet {
	f := newFleet(t, topologytest.AutoGroups(64), 64*mb, machines(3, "a", 2, 1<<40))
	f.join(machines(3, "a", 2, 1<<40)...)
	for f.state.MovesToPlan() == 0 {
		if !f.step() {
			t.Fatal("the planner does not regroup")
		}
	}
	for len(f.state.MovingShards()) == 0 {
		f.mustOrder(topology.Commit{Operations: Plan(f.state, f.plannerInput())})
		if len(f.state.MovingShards()) == 0 && !f.step() {
			t.Fatal("the planner moves no shard")
		}
	}
	return f
}

func TestPlannerLeavesShardsOfCancelledMovesAlone(t *testing.T) {
	f := regroupingFleet(t)
	var cancelled []topology.Move
	for _, m := range f.state.Moves {
		if m.Active() && len(cancelled) < 8 {
			cancelled = append(cancelled, m)
		}
	}
	for _, m := range cancelled {
		f.mustOrder(topology.CancelMove{Move: m.ID})
		f.mustOrder(topology.ReportMove{Move: m.ID, State: topology.MoveCancelled})
	}
	f.settle()
	for _, m := range cancelled {
		if got := f.state.Shards[m.Shard].Group; got != m.From {
			t.Errorf("shard %d has moved from group %d to group %d", m.Shard, m.From, got)
		}
	}
	f.mustOrder(topology.ExpireHolds{Now: f.state.Time + topology.CancelledFor.Milliseconds()})
	if h := f.state.Holds; h.Pause.IsOn() || h.Cancellation.IsOn() || len(h.Spared)+len(h.Moves)+len(h.Replicas) > 0 {
		t.Errorf("got %+v after the time was up", f.state.Holds)
	}
}

func TestBalancingOffWithdrawsMovesThatHaveNotBegun(t *testing.T) {
	f := regroupingFleet(t)
	begun := f.state.MovesUnderWay()
	want := slices.Clone(f.state.Shards)
	for _, m := range begun {
		want[m.Shard].Group = m.To
	}
	if len(begun) == len(f.state.MovingShards())+f.state.MovesToPlan() {
		t.Fatal("all moves have begun")
	}
	f.mustOrder(topology.Set{Name: topology.SettingBalancing})
	f.settle()
	for shard, assignment := range f.state.Shards {
		if assignment.Group != want[shard].Group {
			t.Errorf("shard %d is in group %d, want %d", shard, assignment.Group, want[shard].Group)
		}
	}

	f.mustOrder(topology.Set{Name: topology.SettingBalancing, Number: 1})
	f.settle()
	for _, id := range f.state.ServingGroups() {
		if len(f.state.ShardsOf(id)) == 0 {
			t.Errorf("group %d stays empty with balancing on", id)
		}
	}

	// The moves for an operator's order go on.
	leaving := f.state.Shards[0].Group
	f.mustOrder(topology.RemoveGroup{Group: leaving})
	f.mustOrder(topology.Set{Name: topology.SettingBalancing})
	f.settle()
	if _, exists := f.state.Group(leaving); exists {
		t.Errorf("group %d was not removed", leaving)
	}
}

func TestAPauseDoesNotKeepARecoveredGroupInDoubt(t *testing.T) {
	for _, side := range []string{"source", "target"} {
		f := newSlowFleet(t, 3 /* nodes */, 3 /* replicas */, 1 /* groups */)
		f.addGroups(1)
		running := copiesWhere(f.rest(), runs)
		f.mustOrder(topology.PauseMoves{})
		if held := copiesWhere(f.rest(), isHeld); len(held) != len(running) || len(f.state.MovingShards()) <= len(held) {
			t.Fatalf("%d of %d moves are held, want %d", len(held), len(f.state.MovingShards()), len(running))
		}

		g, _ := f.state.Group(map[string]raft.GroupID{"source": running[0].From, "target": running[0].Group}[side])
		survivor := g.Members[0]
		f.mustOrder(topology.RecoverGroup{Group: g.ID, Node: survivor.Node, Replica: survivor.Replica})
		f.mustOrder(topology.Observe{Group: g.ID, Epoch: g.Epoch + topology.RecoverEpochs, Members: g.Members})
		f.mustOrder(topology.Commit{Operations: Plan(f.state, f.input())})
		if held := f.state.Holds.Moves; len(held) > 0 {
			t.Fatalf("the moves %v stay held after the recovery of their %s", held, side)
		}
		f.finish(running...)
		if left := len(f.state.MovingShards()); left > 0 {
			t.Errorf("%d moves keep their recovered %s in doubt", left, side)
		}
	}
}
