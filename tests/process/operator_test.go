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

// TestDevGoesOnWithoutARemovedNode: the others serve, and so they do after a
// restart on the same data dir.
func TestDevGoesOnWithoutARemovedNode(t *testing.T) {
	d := processes.FoundDev(t, 4, cluster.Shape{Shards: 16})
	server := d.GRPC(1)
	for _, args := range [][]string{{"put", "key", "value"}, {"node", "drain", "node1"}, {"node", "drain", "node1"}} {
		d.Must(append([]string{"--server", server}, args...)...)
	}
	wait.NoError(t, succeeds(d, "--server", server, "node", "remove", "node1"))
	const left = "node1 was removed from the cluster and stops; the other nodes keep running"
	serves := func() {
		t.Helper()
		if value, stderr, code := d.Run("--server", server, "get", "key"); code != 0 || value != "value" {
			t.Errorf("get: %q, exit %d, %s", value, code, stderr)
		}
		if s := statusAt(t, d, 1); len(s.Nodes) != 3 {
			t.Errorf("%d nodes", len(s.Nodes))
		}
	}
	d.Process(0).WaitLine(left, wait.Deadline)
	serves()
	d.Stop(0)
	d.Start(0)
	d.WaitReady(0)
	d.Process(0).WaitLine(left, wait.Deadline)
	serves()
}

// TestGroupRecover: two nodes of five are lost for good, and with them the
// majority of some groups. Each goes on from what is left when an operator says
// so, not before, and is whole again; a lost node that comes back ends.
func TestGroupRecover(t *testing.T) {
	t.Parallel()
	c := processes.Found(t, 5, cluster.Shape{Shards: 16, Groups: 4})
	const keys = 200
	for i := range keys {
		if err := c.Redis(0).Set(t.Context(), fmt.Sprint("key", i), i, 0).Err(); err != nil {
			t.Fatal(err)
		}
	}
	s := balancedCluster(t, c)
	dead, lost := loseAMajority(t, c, s)
	recoverGroup := func(id uint64, args ...string) (stdout, stderr string, code int) {
		return c.Run(append([]string{"--server", c.GRPC(0), "group", "recover", fmt.Sprint(id)}, args...)...)
	}
	if _, stderr, code := recoverGroup(1, "--accept-loss"); code != 1 || !strings.Contains(stderr, "config group") {
		t.Errorf("the config group: exit %d, %s", code, stderr)
	}
	for _, id := range lost {
		wait.NoError(t, func() error { // until they count as down
			stdout, stderr, code := recoverGroup(id)
			if code != 1 || !strings.Contains(stderr, "nothing was changed") || !strings.Contains(stdout, "nobody can tell how many") || !strings.Contains(stdout, "may be torn") {
				return fmt.Errorf("exit %d: %s%s", code, stdout, stderr)
			}
			return nil
		})
		stdout, stderr, code := recoverGroup(id, "--accept-loss")
		if code != 0 {
			t.Fatalf("exit %d: %s%s", code, stdout, stderr)
		}
		t.Log(stdout)
	}
	wait.NoError(t, func() error {
		for _, g := range c.Status().Groups {
			if len(g.Replicas) < 3 || g.LeaderNode == 0 {
				return fmt.Errorf("group %d has %+v", g.Id, g.Replicas)
			}
			for _, r := range g.Replicas {
				if dead[r.NodeId] && slices.Contains(lost, g.Id) || r.Role == "learner" {
					return fmt.Errorf("group %d has %+v", g.Id, g.Replicas)
				}
			}
		}
		return nil
	})
	for i := range keys {
		if got, err := c.Redis(0).Get(t.Context(), fmt.Sprint("key", i)).Int(); err != nil || got != i {
			t.Fatalf("key%d is %d, %v", i, got, err)
		}
		if err := c.Redis(0).Incr(t.Context(), fmt.Sprint("key", i)).Err(); err != nil {
			t.Fatal(err)
		}
	}
	if stdout, stderr, code := recoverGroup(lost[0], "--accept-loss"); code != 1 || !strings.Contains(stderr, "needs no recovery") {
		t.Errorf("once more: exit %d, %s%s", code, stdout, stderr)
	}
	c.StartAll() // they come back after all, and are good for new replicas
	c.Settle()
	for i := range keys {
		if got, err := c.Redis(0).Get(t.Context(), fmt.Sprint("key", i)).Int(); err != nil || got != i+1 {
			t.Fatalf("key%d is %d, %v", i, got, err)
		}
	}
}

// balancedCluster waits until the config group has five replicas, all groups are whole, and
// no replica is to go elsewhere.
func balancedCluster(t *testing.T, c *processes.Cluster) (s *flotillav1.ClusterStatus) {
	t.Helper()
	wait.NoError(t, func() error {
		s = c.Status()
		has := make(map[uint64]int)
		for _, n := range s.Nodes {
			has[n.Node.Id] = 0
		}
		for _, g := range s.Groups {
			if want := map[bool]int{true: 5, false: 3}[g.Id == 1]; len(g.Replicas) != want || g.LeaderNode == 0 {
				return fmt.Errorf("group %d has %+v", g.Id, g.Replicas)
			}
			for _, r := range g.Replicas {
				if r.MatchLag != 0 || r.Role == "learner" {
					return fmt.Errorf("group %d is not whole: %+v", g.Id, g.Replicas)
				}
				if g.Id != 1 {
					has[r.NodeId]++
				}
			}
		}
		counts := slices.Sorted(maps.Values(has))
		if len(counts) < len(c.Nodes) || counts[len(counts)-1]-counts[0] > 1 {
			return fmt.Errorf("the nodes have %v replicas", has)
		}
		return nil
	})
	return s
}

// loseAMajority kills two nodes, not the first, that are two of some
// group's three, and returns their ids and the groups that are lost.
func loseAMajority(t *testing.T, c *processes.Cluster, s *flotillav1.ClusterStatus) (dead map[uint64]bool, lost []uint64) {
	t.Helper()
	for i := range c.Nodes {
		for j := range i {
			if j == 0 {
				continue // it is asked all the time
			}
			dead, lost = map[uint64]bool{c.ID(i): true, c.ID(j): true}, nil
			for _, g := range s.Groups {
				left := 0
				for _, r := range g.Replicas {
					if !dead[r.NodeId] {
						left++
					}
				}
				if left == 1 {
					lost = append(lost, g.Id)
				}
			}
			if len(lost) > 0 {
				c.Kill(i)
				c.Kill(j)
				return dead, lost
			}
		}
	}
	t.Fatalf("no two nodes have two replicas of a group: %+v", s.Groups)
	return nil, nil
}

// TestWithoutTheController: three of the config group's five voters are dead while
// shards move. Groups that have their majority go on serving, orders say why they
// cannot be taken, and when the nodes are back the moves go on to their end.
func TestWithoutTheController(t *testing.T) {
	t.Parallel()
	c := processes.Found(t, 5, cluster.Shape{Shards: 64, Groups: 8})
	s := balancedCluster(t, c)
	at, also, group := twoThatServe(t, c, s)
	server, key := c.GRPC(at), ""
	if _, stderr, code := c.Run("--server", server, "group", "add"); code != 0 { // whose shards are on their way
		t.Fatalf("exit %d, %s", code, stderr)
	}
	var wished struct{ Shards []uint64 }
	readJSON(t, c, &wished, "--server", server, "config", "show", "-o", "json")
	for i := 0; key == ""; i++ {
		var found struct{ Shard, Group uint64 }
		readJSON(t, c, &found, "--server", server, "shard", "locate", fmt.Sprint("key", i), "-o", "json")
		if found.Group == group && wished.Shards[found.Shard] == group { // it stays
			key = fmt.Sprint("key", i)
		}
	}
	for i := range c.Nodes {
		if i != at && i != also {
			c.Kill(i)
		}
	}
	door, sum := c.Redis(at), int64(0)
	wait.NoError(t, func() error { // until those that were led by the dead have elected
		n, err := door.Incr(t.Context(), key).Result()
		sum = n
		return err
	})
	for range 500 {
		sum++
		if n, err := door.Incr(t.Context(), key).Result(); err != nil || n != sum {
			t.Fatalf("increment %d is answered %d, %v", sum, n, err)
		}
	}
	if _, stderr, code := c.Run("--server", server, "group", "add"); code != 1 || stderr == "" {
		t.Errorf("an order without a majority of the config group: exit %d, %s", code, stderr)
	}
	c.StartAll()
	c.Settle()
	c.Must("--server", server, "move", "wait")
	if n, err := door.Incr(t.Context(), key).Result(); err != nil || n != sum+1 {
		t.Errorf("in the end increment %d is answered %d, %v", sum+1, n, err)
	}
}

// twoThatServe finds two nodes that are a majority of some group.
func twoThatServe(t *testing.T, c *processes.Cluster, s *flotillav1.ClusterStatus) (one, other int, group uint64) {
	t.Helper()
	for _, g := range s.Groups[1:] {
		var on []int
		for i := range c.Nodes {
			for _, r := range g.Replicas {
				if r.NodeId == c.ID(i) {
					on = append(on, i)
				}
			}
		}
		if len(on) >= 2 {
			return on[0], on[1], g.Id
		}
	}
	t.Fatalf("no group has two replicas: %+v", s.Groups)
	return 0, 0, 0
}

// TestNoQuorum kills two of three: writes and linearizable reads fail with
// an error that says so, and work again after a restart.
func TestNoQuorum(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	c.Must("put", "k", "v", "--server", c.GRPC(0))
	c.Kill(1)
	c.Kill(2)
	for _, command := range [][]string{{"put", "k", "w"}, {"get", "k"}} {
		args := append(command, "--server", c.GRPC(0), "--timeout", "3s")
		_, stderr, code := c.Run(args...)
		if code != 1 || !strings.Contains(stderr, "quorum") {
			t.Errorf("%v without a majority: exit %d, %q; want 1 and a word about the quorum", command, code, stderr)
		}
	}
	c.StartAll()
	c.Settle()
	c.Must("put", "k", "x", "--server", c.GRPC(0))
	if stdout, stderr, code := c.Run("get", "k", "--server", c.GRPC(0)); code != 0 || stdout != "x" {
		t.Fatalf("get after the restart: exit %d: %q %s", code, stdout, stderr)
	}
}

// succeeds returns a check that runs a command, for one that is refused until the cluster has noticed something.
func succeeds(c *processes.Cluster, args ...string) func() error {
	return func() error {
		if stdout, stderr, code := c.Run(args...); code != 0 {
			return fmt.Errorf("flotilla %v: exit %d: %s%s", args, code, stdout, stderr)
		}
		return nil
	}
}

// readJSON reads what a command prints.
func readJSON(t *testing.T, c *processes.Cluster, into any, args ...string) {
	t.Helper()
	stdout := c.Must(args...)
	if err := json.Unmarshal([]byte(stdout), into); err != nil {
		t.Fatalf("%v: %v: %s", args, err, stdout)
	}
}
