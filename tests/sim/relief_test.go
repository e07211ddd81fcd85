package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// saturate gives a shard three quarters of a core, and each other shard of its group an eighth. It then waits until the
// planner has moved some of those away.
func (g *growth) saturate(hot shardmap.ShardID) {
	g.t.Helper()
	group := g.state().Shards[hot].Group
	shards := g.state().ShardsOf(group)
	g.hardware.loads = make(map[shardmap.ShardID]uint64)
	for _, shard := range shards {
		g.hardware.loads[shard] = 12_500
	}
	g.hardware.loads[hot] = 75_000
	g.waitUntil("the hot shard is relieved", func() bool { return len(g.state().ShardsOf(group)) < len(shards) && g.pendingMove() == "" })
}

func TestOnlyASaturatedGroupIsRelieved(t *testing.T) {
	g := newGrowth(t, 1 /* seed */, 16 /* shards */)
	g.waitStable("the start")
	config, group := g.state().Config().Num, g.state().Shards[0].Group
	g.hardware.baseLoad = 300
	g.hardware.loads = map[shardmap.ShardID]uint64{0: 2_000}
	g.advance(80 * time.Second)
	if c := g.state().Config(); c.Num != config {
		t.Fatalf("a light load has moved shards: %s", c.Reason)
	}
	g.saturate(0)
	if left := g.state().ShardsOf(group); !slices.Equal(left, []shardmap.ShardID{0}) {
		t.Errorf("the group has the shards %v, want only the hot one", left)
	}
	g.finish()
}

func TestABusyNodeGivesUpALeadership(t *testing.T) {
	g := newGrowth(t, 1 /* seed */, 16 /* shards */)
	g.waitStable("the start")
	config, busy := g.state().Config().Num, g.state().Groups[1].Preferred
	g.hardware.baseLoad = 10_000
	g.hardware.editReport = func(r *flotillav1.NodeReport) {
		if r.NodeId == uint64(busy) {
			r.Vitals = &flotillav1.Vitals{BusyCores: 1.9}
		}
	}
	g.advance(80 * time.Second)
	s := g.state()
	hasReason := false
	for _, e := range s.Events {
		hasReason = hasReason || strings.Contains(e.Reason, "is near its limit")
	}
	if leader, _, _ := g.find(busy).host.Leader(s.Groups[1].ID); leader.Node == busy || s.Config().Num != config || !hasReason {
		t.Errorf("node %d leads, and the last config is %q; want another leader than %d, and no move", leader.Node, s.Config().Reason, busy)
	}
	g.finish()
}

// The other move never gets past its first copy. It counts as running for a minute, and then as stalled.
func TestAGroupIsRelievedWhileAnotherShardMoves(t *testing.T) {
	for _, after := range []time.Duration{0, 2 * time.Minute} {
		g := newGrowth(t, 1 /* seed */, 16 /* shards */)
		g.waitStable("the start")
		s := g.state()
		slow, hotGroup := s.ShardsOf(2)[0], s.Groups[3].ID
		g.hardware.dropsPull = func(q *flotillav1.PullRequest) bool { return q.GetShard() == uint64(slow) }
		g.propose(ctrltest.OrderMove{Shard: slow, To: 3})
		g.advance(after)
		g.hardware.loads = make(map[shardmap.ShardID]uint64)
		for _, shard := range s.ShardsOf(hotGroup) {
			g.hardware.loads[shard] = 22_500
		}
		g.waitUntil("the group is relieved", func() bool { return len(g.state().ShardsOf(hotGroup)) < len(g.hardware.loads) })
		if m, isMoving := g.state().MovingShards()[slow]; !isMoving || m.Stalled != (after > 0) {
			t.Errorf("after %v, the other move is %+v", after, m)
		}
		g.hardware.dropsPull = nil
		g.finish()
	}
}
