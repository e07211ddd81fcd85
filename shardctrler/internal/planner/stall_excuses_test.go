package planner

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// watchSmallGroups returns a cluster with two small data groups.
func watchSmallGroups(t *testing.T, nodes int) *watchedFleet {
	initCmd := topology.Init{Shards: 16, Replicas: 3, Groups: 2}
	return watchFleet(&slowFleet{fleet: newFleet(t, initCmd, mb, machines(nodes, "a", 4, 100*gb)), caughtUp: make(map[raft.ReplicaKey]bool)})
}

func TestADrainThatWaitsForAMaintenanceIsNoStall(t *testing.T) {
	f := watchSmallGroups(t, 4)
	g := f.state.Groups[1]
	free := f.state.Nodes[slices.IndexFunc(f.state.Nodes, func(n topology.Node) bool { return !g.HasMember(n.ID) })].ID
	drained := g.Members[slices.IndexFunc(g.Members, func(m shardmap.Member) bool { return !f.state.Groups[2].HasMember(m.Node) })].Node
	f.mustOrder(maintain(free))
	f.mustOrder(topology.DrainNode{Node: drained})
	f.wantNoStall(3*StallAfter, f.advance())
	f.mustOrder(topology.MaintainNode{Node: free, End: true})
	f.wantStall(StallAfter, doNothing, "the drain of")
}

func TestAMaintenanceOfAnotherNodeHidesNoStall(t *testing.T) {
	f := watchSmallGroups(t, 6)
	g := f.state.Groups[1]
	free := f.state.Nodes[slices.IndexFunc(f.state.Nodes, func(n topology.Node) bool { return !g.HasMember(n.ID) })].ID
	f.mustOrder(maintain(free))
	f.mustOrder(topology.DrainNode{Node: g.Members[0].Node})
	f.wantStall(StallAfter, doNothing, "the drain of group 2")
}

func TestAnEmptyGroupThatIsNotDeletedStalls(t *testing.T) {
	f := watchSmallGroups(t, 3)
	f.mustOrder(topology.RemoveGroup{Group: 3})
	for len(f.state.ShardsOf(3)) > 0 {
		f.finish(copiesWhere(f.rest(), runs)...)
	}
	f.wantNoStall(StallAfter, doNothing)
	f.wantStall(0, doNothing, "the removal of group 3")
	f.rest()
	f.wantNoStall(StallAfter, doNothing)
}

// The leader remembers the damage of a replica whose node is down.
func TestDamageOnANodeThatIsDownIsNoStall(t *testing.T) {
	f := watchSmallGroups(t, 4)
	damaged := f.state.Groups[1].Members[2].Node
	f.distort = func(o *topology.Observed) { o.Groups[1].Members[2].Damaged = true }
	f.mustOrder(maintain(damaged))
	f.silence(time.Minute, isNode(damaged))
	f.rest()
	f.wantNoStall(3*StallAfter, doNothing)
	f.silence(0, isNode(damaged))
	f.rest()
	f.wantStall(StallAfter, doNothing, "the repair of damage in group 2", "check the disk of its node")
}

// Clients delete keys, so the copy shrinks while it catches up. Now and then it waits briefly for its source.
func TestAShardThatShrinksWhileItCatchesUpDoesNotStartOver(t *testing.T) {
	f := watchSmallGroups(t, 3)
	f.mustOrder(topology.OrderMove{Shard: 0, To: 2 + 3 - f.state.Shards[0].Group})
	move := f.rest()[0].Move
	f.ending = []topology.OperationID{move}
	for tick := range int64(60) {
		f.imports = []topology.ObservedImport{{Move: move, ReceivedBytes: 1000 - tick}}
		f.now = f.now.Add(watchTick)
		in := StallInput{Now: f.now, State: f.state, Observed: f.input(), Working: map[topology.OperationID]bool{move: tick%3 != 0}}
		if stalls := f.watch.Update(in); len(stalls) > 0 {
			t.Fatalf("got a false alarm: %s", StallWarnings(stalls, nil))
		}
	}
}

func TestAWatchResumesFromAnyHistories(t *testing.T) {
	for _, extreme := range []int64{math.MinInt64, -1, 0, math.MaxInt64} {
		f := watchSmallGroups(t, 4)
		f.mustOrder(topology.DrainNode{Node: f.state.Groups[1].Members[0].Node})
		var histories []GoalHistory
		for _, goal := range UnmetGoals(f.state, f.input(), f.now) {
			histories = append(histories, newGoalHistory(goal))
		}
		for i := range 2 * IdleGoalsMax {
			histories = append(histories, GoalHistory{GoalKey: GoalKey{GoalKind(i), math.MaxUint64}})
		}
		for i := range histories {
			h, d := &histories[i], time.Duration(extreme)
			h.Idle, h.Busy, h.Assumed, h.Restarts, h.Copies = d, d, d, int(extreme), make([]CopyHistory, 2*inheritedCopiesMax)
		}
		f.watch = ResumeStallWatch(histories, f.now.Add(-watchTick))
		if n, copies := len(f.watch.goals), len(f.watch.IdleGoals()[0].Copies); n > IdleGoalsMax || copies > inheritedCopiesMax {
			t.Errorf("the watch keeps %d goals with %d copies each", n, copies)
		}
		if got := f.pass(StallAfter+installTimeMax, doNothing); !strings.Contains(got, "the drain of") {
			t.Errorf("after histories with the value %d, got the warnings %q, want one about the drain", extreme, got)
		}
	}
}
