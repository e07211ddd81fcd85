package sim

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
)

// The planner cancels the running moves at whatever step they have reached.
func TestAGrowthIsTakenBackWhileNodesCrash(t *testing.T) { growAndTakeBack(t, *firstFlag) }

func growAndTakeBack(t *testing.T, seed uint64) {
	g := newGrowth(t, seed, 64 /* shards */)
	// Half of the moves stay in their first copy, so that neither new group is filled. The two may get the shards in turns.
	g.hardware.dropsPull = func(q *flotillav1.PullRequest) bool { return q.GetShard()%4 < 2 }
	g.join(3)
	for began := g.now; len(g.state().MovesUnderWay()) == 0; g.advance(time.Millisecond) {
		if g.now-began > stableWithin {
			t.Fatalf("seed %d: no shard moves", seed)
		}
	}
	g.advance(g.upTo(100 * time.Millisecond))
	var drain ctrltest.DrainNodes
	for _, n := range g.nodes[3:] {
		drain.Nodes = append(drain.Nodes, n.id)
	}
	slices.Sort(drain.Nodes)
	g.propose(drain)
	for range 5 {
		g.advance(g.upTo(200 * time.Millisecond))
		n := g.anyUp()
		n.crash()
		g.advance(g.upTo(time.Second))
		n.restartIfDown()
	}
	hasLeavingGroup := func() bool {
		return slices.ContainsFunc(g.state().Groups, func(g ctrltest.Group) bool { return g.Leaving })
	}
	g.waitUntil("groups are removed", func() bool {
		g.propose(drain)
		return len(g.state().Groups)-1 == 4 || hasLeavingGroup()
	})
	g.hardware.dropsPull = nil
	// pendingMove finds nothing while the config group has no leader.
	g.waitUntil("the moves have ended", func() bool { return !hasLeavingGroup() && g.pendingMove() == "" })
	cancelled, late := 0, 0
	for _, m := range g.state().Moves {
		if m.Cancel {
			cancelled++
		}
		if m.Cancel && m.State == ctrltest.MoveDone {
			late++
		}
	}
	t.Logf("%d moves, of which %d were cancelled, %d of them too late", len(g.state().Moves), cancelled, late)
	if groups := len(g.state().Groups) - 1; cancelled == 0 || groups != 4 {
		t.Errorf("seed %d: %d running moves were cancelled, and there are %d groups; want some, and the former 4", seed, cancelled, groups)
	}
	g.finish()
}
