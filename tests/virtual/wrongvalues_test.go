package virtual

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// tamperedCluster is a cluster whose replicas a test modifies. The method stopAndEdit keeps their checksums valid, and
// stopAndFlip breaks them.
type tamperedCluster struct {
	*nodetest.Cluster
	t *testing.T
}

// newTamperedCluster creates a cluster whose background checks are off.
func newTamperedCluster(t *testing.T, c *nodetest.Cluster, nodes int) tamperedCluster {
	c.Bootstrap(nodes, cluster.Shape{Shards: 2, Groups: 2})
	c.SetSetting("verify-every", "off")
	c.Settle()
	return tamperedCluster{c, t}
}

// replicaOf returns the key of a node's replica of a group. The replica ID is 0 if the node has none.
func (c tamperedCluster) replicaOf(node int, group uint64) raft.ReplicaKey {
	key := raft.ReplicaKey{Group: raft.GroupID(group)}
	for _, g := range c.Status().Groups {
		for _, r := range g.Replicas {
			if g.Id == group && r.NodeId == c.ID(node) {
				key.Replica = raft.ReplicaID(r.ReplicaId)
			}
		}
	}
	return key
}

// stopAndEdit stops a node, and passes its replica of a group to each edit.
func (c tamperedCluster) stopAndEdit(node int, group uint64, edits ...func(*statestore.Replica) error) {
	c.t.Helper()
	c.Stop(node)
	bitrot.Edit(c.t, c.Nodes[node].DataDir, group, edits...)
}

// startAsLeader starts a node, and makes it lead a group.
func (c tamperedCluster) startAsLeader(node int, group uint64) {
	c.Start(node)
	c.WaitReady(node)
	transfer := &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: c.ID(node)}}
	wait.NoError(c.t, func() error {
		_, err := c.ClusterClient(node).Execute(c.t.Context(), &flotillav1.ExecuteRequest{Group: group, Operation: transfer})
		return err
	})
	wait.For(c.t, "the transfer", func() bool { return c.Leader(group) == node })
}

func (c tamperedCluster) put(key, value string) {
	c.t.Helper()
	if _, err := c.Client().Put(c.t.Context(), key, []byte(value)); err != nil {
		c.t.Fatal(err)
	}
}

func (c tamperedCluster) wantValue(key, value string) {
	c.t.Helper()
	if item, err := c.Client().Get(c.t.Context(), key); string(item.Value) != value {
		c.t.Fatalf("%s is %q, want %q: %v", key, item.Value, value, err)
	}
}

// withWrongLeader returns a cluster in which node 0 leads the group of "key", and has a different value for it than
// its followers.
func withWrongLeader(t *testing.T, nodes *nodetest.Cluster) tamperedCluster {
	c := newTamperedCluster(t, nodes, 3 /* nodes */)
	c.put("key", "right")
	_, group := c.Locate("key")
	c.Settle()
	c.stopAndEdit(0, group, bitrot.Replacing("right", "wrong"))
	c.startAsLeader(0, group)
	c.wantValue("key", "wrong")
	return c
}

func TestAMoveFromAWrongLeaderBringsTheRightValue(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := withWrongLeader(t, nodes)
		c.SetDelay(5 * time.Millisecond)
		move := c.MoveShardOf("key")
		c.wantValue("key", "right")
		if pause := time.Duration(move.PauseUs) * time.Microsecond; pause > 30*time.Millisecond {
			t.Errorf("the shard has paused for %v, want at most 30 ms", pause)
		}
		c.Settle()
		for node := range 3 {
			// This edit changes nothing, but it fails unless the replica has the right value.
			c.stopAndEdit(node, move.To, bitrot.Replacing("right", "right"))
			c.Start(node)
			c.WaitReady(node)
		}
	})
}

func TestAMoveWaitsForANodeOnlyToSettleADispute(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := withWrongLeader(t, nodes)
		shard, from := c.Locate("key")
		c.Stop(2)
		// The data groups are 2 and 3, so this moves the shard to the other one.
		response, err := c.ClusterClient(0).MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: shard, ToGroup: 2 + 3 - from})
		if err != nil {
			t.Fatal(err)
		}
		wait.For(t, "a warning", func() bool {
			time.Sleep(time.Second)
			return strings.Contains(fmt.Sprint(c.Status().Warnings), "does not copy shard")
		})
		if heldMoves := c.Metric(0, "flotilla_moves_held") + c.Metric(1, "flotilla_moves_held"); heldMoves != 1 {
			t.Errorf("the metrics count %v held moves, want 1", heldMoves)
		}
		c.WaitForConcern(concern.MoveHeld, report.Warning)
		c.Start(2)
		if move := c.WaitMove(response.MoveId); move.Phase != "done" {
			t.Fatalf("the move is %v, want the phase \"done\"", move)
		}
		c.Settle()
		c.Kill(2)
		c.MoveShardOf("key")
		c.wantValue("key", "right")
	})
}
