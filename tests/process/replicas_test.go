//go:build process

package process

import (
	"fmt"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/replicas"
)

// shardsOf returns all shards with their groups.
func shardsOf(c *processes.Cluster) (shards []replicas.Shard) {
	for i, s := range c.Map().Shards {
		shards = append(shards, replicas.Shard{Shard: uint64(i), Group: s.Group})
	}
	return shards
}

// replicaDigest hashes all keys, values and versions in the replicas of one node.
func replicaDigest(t testing.TB, c *processes.Cluster, node int, shards []replicas.Shard) (digest string, keys int) {
	t.Helper()
	digest, keys, err := replicas.Digest(t.Context(), flotillav1.NewKVClient(c.Conn(node)), shards)
	if err != nil {
		t.Fatal(err)
	}
	return digest, keys
}

// checkReplicasEqual checks that the local replicas of all nodes hold the same keys, values and versions. It returns
// the number of keys.
func checkReplicasEqual(t testing.TB, c *processes.Cluster) (keys int) {
	t.Helper()
	shards := shardsOf(c)
	firstDigest, keys := replicaDigest(t, c, 0, shards)
	for i := 1; i < len(c.Nodes); i++ {
		if got, n := replicaDigest(t, c, i, shards); got != firstDigest {
			t.Errorf("node %d holds %d keys with digest %s, but node 1 holds %d with digest %s", i+1, n, got, keys, firstDigest)
		}
	}
	return keys
}

// lagOf returns the largest match_lag of a node's replicas, or -1 if any of them is unknown.
func lagOf(s *flotillav1.ClusterStatus, node uint64) int64 {
	lag := int64(0)
	for _, g := range s.Groups {
		for _, r := range g.Replicas {
			switch {
			case r.NodeId != node:
			case r.MatchLag < 0:
				return -1
			default:
				lag = max(lag, r.MatchLag)
			}
		}
	}
	return lag
}

// waitCaughtUp waits until no replica of node i lags.
func waitCaughtUp(t *testing.T, c *processes.Cluster, i int) {
	t.Helper()
	id := c.ID(i)
	wait.NoError(t, func() error {
		if lag := lagOf(c.Status(), id); lag != 0 {
			return fmt.Errorf("node %d lags %d entries", i+1, lag)
		}
		return nil
	})
}

// waitFullyReplicated waits until the given node reports that every group has the given number of caught-up voters. It
// ignores the config group if that number is below three.
func waitFullyReplicated(t *testing.T, c *processes.Cluster, node int, replicas int) {
	t.Helper()
	wait.NoError(t, func() error {
		for _, g := range statusAt(t, c, node).Groups {
			caughtUp := 0
			for _, r := range g.Replicas {
				if r.MatchLag == 0 && r.Role != "learner" {
					caughtUp++
				}
			}
			if caughtUp < replicas && !(g.Id == 1 && replicas < 3) {
				return fmt.Errorf("group %d has too few caught-up voters: %+v", g.Id, g.Replicas)
			}
		}
		return nil
	})
}
