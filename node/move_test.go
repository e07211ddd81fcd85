package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node/internal/pull"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Clients increment a key while its shard moves from group to group. No call fails, each
// increment is applied once, and each move reports the length of its pause.
func TestAShardMovesUnderLoad(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.createCluster(3)
		const key, moves = "key", 12
		writers := startIncrements(t, []*client.Client{cl.Client(0), cl.Client(1), cl.Client(2)}, []string{key}, 8 /* callers */, 10*time.Millisecond)
		for range moves {
			time.Sleep(50 * time.Millisecond)
			_, from := cl.Locate(key)
			m := cl.MoveShardOf(key)
			if _, to := cl.Locate(key); !m.Verified || m.PauseUs <= 0 || m.BytesTotal <= 0 || m.From != from || m.To != to || to == from {
				t.Errorf("the move ended as %+v, want a verified move with a pause, from the old group to the new one", m)
			}
		}
		writers.stop()
	})
}

// TestNodesComeAndGo runs under load. One node joins, one is drained and removed, and one
// dies permanently. All groups regain their replicas automatically, no call fails, and the
// removed node reports its removal.
func TestNodesComeAndGo(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		var nodes []testNode
		for range 4 {
			nodes = append(nodes, cl.add())
		}
		ctx := longContext(t)
		succeed(nodes[0].ctrl.Init(ctx, &flotillav1.InitRequest{Shards: 16, Replicas: 3, Groups: 4, ReplaceAfterMs: 6_000}))(t)
		cl.Settle()
		writers := startIncrements(t, []*client.Client{nodes[1].client()}, numberedKeys("key", 4), 4 /* callers */, 100*time.Millisecond)
		change := func(r *flotillav1.ChangeClusterRequest) {
			t.Helper()
			succeed(nodes[1].ctrl.ChangeCluster(ctx, r))(t)
		}
		n5 := cl.add()
		cl.WaitReady(n5.index)
		change(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: 1}})
		change(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: cl.ID(0)}})
		wait.NoError(t, func() error { return checkPlacement(nodes[1], nodes[1], nodes[2], nodes[3], n5) })
		change(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: cl.ID(0)}})
		if err := cl.WaitFailure(0); !errors.Is(err, shardctrler.ErrNodeRemoved) {
			t.Errorf("the removed node ends with %v, want ErrNodeRemoved", err)
		}
		nodes[3].kill()
		wait.NoError(t, func() error { return checkPlacement(nodes[1], nodes[1], nodes[2], n5) })
		writers.stop()
	})
}

// checkPlacement returns an error unless every group has three voters on the targets and no shard
// is moving. Only the config group may have further members. It asks node n.
func checkPlacement(n testNode, targets ...testNode) error {
	m := n.ctrl.Maps().Current()
	allowed := make(map[uint64]bool)
	for _, o := range targets {
		id, _ := o.ctrl.Identity()
		allowed[uint64(id.Node)] = true
	}
	for _, g := range m.Groups {
		if g.ID != 1 && len(g.Members) != 3 {
			return fmt.Errorf("group %d has members %v", g.ID, g.Members)
		}
		placed := 0
		for _, member := range g.Members {
			isMisplaced := g.ID != 1 && !allowed[uint64(member.Node)]
			if member.Learner || isMisplaced {
				return fmt.Errorf("group %d has members %v", g.ID, g.Members)
			}
			if allowed[uint64(member.Node)] {
				placed++
			}
		}
		// The config group keeps a member whose node is down if there is no substitute.
		if placed < 3 {
			return fmt.Errorf("group %d has members %v", g.ID, g.Members)
		}
	}
	response, err := n.ctrl.ListMoves(context.Background(), &flotillav1.ListMovesRequest{Active: true})
	if err != nil || len(response.Moves) > 0 {
		return fmt.Errorf("%d moves are under way: %v", len(response.GetMoves()), err)
	}
	return nil
}

// TestTheSourceOfAMoveIsFoundAgain makes the puller remember a leader of the source group on a
// node that has no replica of that group. The puller must find the real leader.
func TestTheSourceOfAMoveIsFoundAgain(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(4)
		m := nodes[0].ctrl.Maps().Current()
		for _, group := range m.Groups[1:] {
			for _, n := range m.Nodes {
				if slices.ContainsFunc(group.Members, func(member shardmap.Member) bool { return member.Node == n.ID }) {
					continue
				}
				target := nodes[0]
				p := pull.New(pull.Options{View: target.view, Host: target.host.Load, Local: target.kv.Pull, Dial: target.connector.Calls.Get, Go: target.life.run})
				p.Remember(group.ID, n.ID)
				q := &flotillav1.PullRequest{ClusterId: m.ClusterID, Group: uint64(group.ID), Migration: 77, Want: flotillav1.PullRequest_WANT_TOUCHED}
				responses := make(chan *flotillav1.PullResponse, 1)
				p.Pull(q, func(r *flotillav1.PullResponse) { responses <- r })
				if r := <-responses; !r.GetEnded() {
					t.Errorf("group %d, which node %d led, was pulled from with the result %v %s, want its new leader to report that the move has ended", group.ID, n.ID, r.GetCode(), r.GetMessage())
				}
			}
		}
	})
}
