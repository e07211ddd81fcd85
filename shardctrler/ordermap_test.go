package shardctrler

import (
	"context"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// runAtFollower runs a test in virtual time with a node that does not lead the config group. Each map that a node streams to
// another takes 50 ms.
func runAtFollower(t *testing.T, test func(*testing.T, *fakeCluster, *fakeNode)) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		f.latency = 50 * time.Millisecond
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(4 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 10*time.Second, 3 /* nodes */, 2 /* groups */, 4 /* shards */, 3 /* voters */)
		leader := f.leaderOf(raft.ConfigGroup)
		test(t, f, nodes[slices.IndexFunc(nodes, func(n *fakeNode) bool { return n.controller().self() != leader })])
	})
}

// moveFirstShard orders shard 0 into the other one of the groups 2 and 3, and returns the number of the new config.
func moveFirstShard(ctx context.Context, t *testing.T, c *Controller) uint64 {
	t.Helper()
	moved, err := c.MoveShard(ctx, &flotillav1.MoveShardRequest{ToGroup: uint64(2 + 3 - c.maps.Current().Shards[0].Group)})
	if err != nil {
		t.Fatal(err)
	}
	return moved.ConfigNum
}

func TestTheStatusHasAnOrderThatTheNodeHasForwarded(t *testing.T) {
	runAtFollower(t, func(t *testing.T, f *fakeCluster, n *fakeNode) {
		f.mu.Lock()
		n.isLagging = true
		f.mu.Unlock()
		config := moveFirstShard(t.Context(), t, n.controller())
		if s, err := n.controller().GetStatus(t.Context(), new(flotillav1.GetStatusRequest)); s.GetConfigNum() < config {
			t.Errorf("the status has config %d (error %v), want %d", s.GetConfigNum(), err, config)
		}
	})
}

func TestAnOrderIsAnsweredInTimeIfTheMapIsLate(t *testing.T) {
	runAtFollower(t, func(t *testing.T, f *fakeCluster, n *fakeNode) {
		f.mu.Lock()
		n.isSevered = true
		f.mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		config := moveFirstShard(ctx, t, n.controller())
		if own := uint64(n.controller().maps.Current().Config); ctx.Err() != nil || own >= config {
			t.Errorf("the call has ended with the context's error %v, and the node has config %d; want none, and less than %d", ctx.Err(), own, config)
		}
	})
}
