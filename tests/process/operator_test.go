//go:build process && long

package process

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestDevGoesOnWithoutARemovedNode removes a node from flotilla dev. The other nodes must keep serving, even after a
// restart on the same data dir.
func TestDevGoesOnWithoutARemovedNode(t *testing.T) {
	d := processes.BootstrapDev(t, 4, cluster.Shape{Shards: 16})
	server := d.GRPC(1)
	for _, args := range [][]string{{"put", "key", "value"}, {"node", "drain", "node1"}, {"node", "drain", "node1"}} {
		d.MustRun(append([]string{"--server", server}, args...)...)
	}
	wait.NoError(t, commandCheck(d, "--server", server, "node", "remove", "node1"))
	const removedMessage = "node1 was removed from the cluster and stops; the other nodes keep running"
	checkServes := func() {
		t.Helper()
		if value, stderr, code := d.Run("--server", server, "get", "key"); code != 0 || value != "value" {
			t.Errorf("get printed %q with exit %d, want the value: %s", value, code, stderr)
		}
		if s := statusAt(t, d, 1); len(s.Nodes) != 3 {
			t.Errorf("the status lists %d nodes, want 3", len(s.Nodes))
		}
	}
	d.Process(0).WaitLine(removedMessage, wait.Deadline)
	checkServes()
	d.Stop(0)
	d.Start(0)
	d.WaitReady(0)
	d.Process(0).WaitLine(removedMessage, wait.Deadline)
	checkServes()
	if d.Process(0).HasPrinted("fatal error") {
		t.Error("the restart has logged a fatal error")
	}
}

// TestGroupRecover kills two of five nodes, so that some groups lose their majority. Each such group must recover from
// its remaining replica only when an operator passes --accept-loss, and then grow back to three replicas. The lost nodes
// can rejoin afterwards.
func TestGroupRecover(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 16, Groups: 4})
	const keys = 200
	for i := range keys {
		if err := c.Redis(0).Set(t.Context(), fmt.Sprint("key", i), i, 0).Err(); err != nil {
			t.Fatal(err)
		}
	}
	s := waitReplicasBalanced(t, c)
	deadNodes, lostGroups := loseAMajority(t, c, s)
	recoverGroup := func(id uint64, args ...string) (stdout, stderr string, code int) {
		return c.Run(append([]string{"--server", c.GRPC(0), "group", "recover", fmt.Sprint(id)}, args...)...)
	}
	if _, stderr, code := recoverGroup(1, "--accept-loss"); code != 1 || !strings.Contains(stderr, "config group") {
		t.Errorf("group recover of the config group: exit %d, want a refusal: %s", code, stderr)
	}
	for _, id := range lostGroups {
		// Retry until the killed nodes are marked down.
		wait.NoError(t, func() error {
			stdout, stderr, code := recoverGroup(id)
			if code != 1 || !strings.Contains(stderr, "nothing was changed") || !strings.Contains(stdout, "nobody can tell how many") || !strings.Contains(stdout, "may be torn") {
				return fmt.Errorf("group recover without --accept-loss: exit %d, want a refusal that explains the loss: %s%s", code, stdout, stderr)
			}
			return nil
		})
		stdout, stderr, code := recoverGroup(id, "--accept-loss")
		if code != 0 {
			t.Fatalf("group recover --accept-loss: exit %d: %s%s", code, stdout, stderr)
		}
		t.Log(stdout)
	}
	wait.NoError(t, func() error {
		for _, g := range c.Status().Groups {
			if len(g.Replicas) < 3 || g.LeaderNode == 0 {
				return fmt.Errorf("group %d has no leader, or fewer than three replicas: %+v", g.Id, g.Replicas)
			}
			for _, r := range g.Replicas {
				isOnDeadNode := deadNodes[r.NodeId] && slices.Contains(lostGroups, g.Id)
				if isOnDeadNode || r.Role == "learner" {
					return fmt.Errorf("group %d still has a learner, or a replica on a dead node: %+v", g.Id, g.Replicas)
				}
			}
		}
		return nil
	})
	for i := range keys {
		if got, err := c.Redis(0).Get(t.Context(), fmt.Sprint("key", i)).Int(); err != nil || got != i {
			t.Fatalf("key%d is %d (error %v), want its number", i, got, err)
		}
		if err := c.Redis(0).Incr(t.Context(), fmt.Sprint("key", i)).Err(); err != nil {
			t.Fatal(err)
		}
	}
	if stdout, stderr, code := recoverGroup(lostGroups[0], "--accept-loss"); code != 1 || !strings.Contains(stderr, "needs no recovery") {
		t.Errorf("a second group recover: exit %d, want a refusal: %s%s", code, stdout, stderr)
	}
	// The lost nodes return after all, and can take new replicas.
	c.StartAll()
	c.Settle()
	for i := range keys {
		if got, err := c.Redis(0).Get(t.Context(), fmt.Sprint("key", i)).Int(); err != nil || got != i+1 {
			t.Fatalf("key%d is %d (error %v), want its number plus 1", i, got, err)
		}
	}
}

// waitReplicasBalanced waits until the config group has five replicas, all other groups have three, and the replicas are
// spread evenly.
func waitReplicasBalanced(t *testing.T, c *processes.Cluster) (s *flotillav1.ClusterStatus) {
	t.Helper()
	wait.NoError(t, func() error {
		s = c.Status()
		replicasByNode := make(map[uint64]int)
		for _, n := range s.Nodes {
			replicasByNode[n.Node.Id] = 0
		}
		for _, g := range s.Groups {
			if want := map[bool]int{true: 5, false: 3}[g.Id == 1]; len(g.Replicas) != want || g.LeaderNode == 0 {
				return fmt.Errorf("group %d has no leader, or the wrong number of replicas: %+v", g.Id, g.Replicas)
			}
			for _, r := range g.Replicas {
				if r.MatchLag != 0 || r.Role == "learner" {
					return fmt.Errorf("group %d has a learner or a lagging replica: %+v", g.Id, g.Replicas)
				}
				if g.Id != 1 {
					replicasByNode[r.NodeId]++
				}
			}
		}
		counts := slices.Sorted(maps.Values(replicasByNode))
		if len(counts) < len(c.Nodes) || counts[len(counts)-1]-counts[0] > 1 {
			return fmt.Errorf("the nodes have %v replicas, want an even spread", replicasByNode)
		}
		return nil
	})
	return s
}

// loseAMajority kills two nodes that hold two of some group's three replicas. It never kills the first node. It
// returns the IDs of the killed nodes, and the groups that lost their majority.
func loseAMajority(t *testing.T, c *processes.Cluster, s *flotillav1.ClusterStatus) (deadNodes map[uint64]bool, lostGroups []uint64) {
	t.Helper()
	for i := range c.Nodes {
		for j := range i {
			if j == 0 {
				continue // the tests send their requests to node 0
			}
			deadNodes, lostGroups = map[uint64]bool{c.ID(i): true, c.ID(j): true}, nil
			for _, g := range s.Groups {
				survivors := 0
				for _, r := range g.Replicas {
					if !deadNodes[r.NodeId] {
						survivors++
					}
				}
				if survivors == 1 {
					lostGroups = append(lostGroups, g.Id)
				}
			}
			if len(lostGroups) > 0 {
				c.Kill(i)
				c.Kill(j)
				return deadNodes, lostGroups
			}
		}
	}
	t.Fatalf("no two nodes have two replicas of a group: %+v", s.Groups)
	return nil, nil
}

// TestWithoutTheController kills three of the config group's five voters while shards move. Groups that still have a
// majority must keep serving, and operator commands must fail with an error. When the nodes are back, the moves must
// finish.
func TestWithoutTheController(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 64, Groups: 8})
	s := waitReplicasBalanced(t, c)
	firstNode, secondNode, group := findMajorityPair(t, c, s)
	server, key := c.GRPC(firstNode), ""
	// Adding a group starts shard moves.
	if _, stderr, code := c.Run("--server", server, "group", "add"); code != 0 {
		t.Fatalf("group add: exit %d, %s", code, stderr)
	}
	var config struct{ Shards []uint64 }
	readJSON(t, c, &config, "--server", server, "config", "show", "-o", "json")
	for i := 0; key == ""; i++ {
		var location struct{ Shard, Group uint64 }
		readJSON(t, c, &location, "--server", server, "shard", "locate", fmt.Sprint("key", i), "-o", "json")
		if location.Group == group && config.Shards[location.Shard] == group { // this shard does not move
			key = fmt.Sprint("key", i)
		}
	}
	for i := range c.Nodes {
		if i != firstNode && i != secondNode {
			c.Kill(i)
		}
	}
	rdb, sum := c.Redis(firstNode), int64(0)
	// Retry until the groups that lost their leader have elected a new one.
	wait.NoError(t, func() error {
		n, err := rdb.Incr(t.Context(), key).Result()
		sum = n
		return err
	})
	for range 500 {
		sum++
		if n, err := rdb.Incr(t.Context(), key).Result(); err != nil || n != sum {
			t.Fatalf("increment %d returned %d, %v", sum, n, err)
		}
	}
	if _, stderr, code := c.Run("--server", server, "group", "add"); code != 1 || stderr == "" {
		t.Errorf("group add without a majority of the config group: exit %d, want 1 and an error: %s", code, stderr)
	}
	c.StartAll()
	c.Settle()
	c.MustRun("--server", server, "move", "wait")
	if n, err := rdb.Incr(t.Context(), key).Result(); err != nil || n != sum+1 {
		t.Errorf("in the end increment %d returned %d, %v", sum+1, n, err)
	}
}

// findMajorityPair returns two nodes that form a majority of some group, and that group.
func findMajorityPair(t *testing.T, c *processes.Cluster, s *flotillav1.ClusterStatus) (firstNode, secondNode int, group uint64) {
	t.Helper()
	for _, g := range s.Groups[1:] {
		var nodes []int
		for i := range c.Nodes {
			for _, r := range g.Replicas {
				if r.NodeId == c.ID(i) {
					nodes = append(nodes, i)
				}
			}
		}
		if len(nodes) >= 2 {
			return nodes[0], nodes[1], g.Id
		}
	}
	t.Fatalf("no group has two replicas: %+v", s.Groups)
	return 0, 0, 0
}

// TestNoQuorum kills two of three nodes. Writes and linearizable reads must fail with an error that mentions the
// quorum, and work again after the nodes restart.
func TestNoQuorum(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	c.MustRun("put", "k", "v", "--server", c.GRPC(0))
	c.Kill(1)
	c.Kill(2)
	for _, command := range [][]string{{"put", "k", "w"}, {"get", "k"}} {
		args := append(command, "--server", c.GRPC(0), "--timeout", "3s")
		_, stderr, code := c.Run(args...)
		if code != 1 || !strings.Contains(stderr, "quorum") {
			t.Errorf("%v without a majority: exit %d, %q; want 1 and an error that mentions the quorum", command, code, stderr)
		}
	}
	c.StartAll()
	c.Settle()
	c.MustRun("put", "k", "x", "--server", c.GRPC(0))
	if stdout, stderr, code := c.Run("get", "k", "--server", c.GRPC(0)); code != 0 || stdout != "x" {
		t.Fatalf("get after the restart: exit %d: %q %s", code, stdout, stderr)
	}
}

// commandCheck returns a function that runs a command and returns its failure. It is for polling a command that is
// refused until the cluster has noticed a change.
func commandCheck(c *processes.Cluster, args ...string) func() error {
	return func() error {
		if stdout, stderr, code := c.Run(args...); code != 0 {
			return fmt.Errorf("flotilla %v: exit %d: %s%s", args, code, stdout, stderr)
		}
		return nil
	}
}

// readJSON runs a command and decodes its output.
func readJSON(t *testing.T, c *processes.Cluster, target any, args ...string) {
	t.Helper()
	stdout := c.MustRun(args...)
	if err := json.Unmarshal([]byte(stdout), target); err != nil {
		t.Fatalf("%v: %v: %s", args, err, stdout)
	}
}
