//go:build process && long

package process

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestOneDiskLeft permanently loses two of three nodes, so that every group loses its majority, including the config
// group. Recovery from the third node must restore everything that had reached it. With two new nodes, the cluster is
// back at full strength.
func TestOneDiskLeft(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16, Groups: 4})
	const keys = 200
	fillAndCatchUp(t, c, keys)
	for i := 1; i < 3; i++ {
		c.Kill(i)
	}
	if _, stderr, code := flotilla(t, "config", "recover", "--data-dir", c.Nodes[0].DataDir, "--accept-loss"); code != 1 || !strings.Contains(stderr, "in use") {
		t.Errorf("config recover while the node runs: exit %d, want a refusal: %s", code, stderr)
	}
	c.Kill(0)
	if stdout, stderr, code := flotilla(t, "config", "recover", "--data-dir", c.Nodes[0].DataDir); code != 1 || !strings.Contains(stderr, "nothing was changed") || !strings.Contains(stdout, "nodes 1, 2, 3") {
		t.Errorf("config recover without --accept-loss: exit %d, want a refusal: %s%s", code, stdout, stderr)
	}
	recoverConfig(t, c, 0)
	c.Start(0)
	c.Process(0).WaitLine("grpc", wait.Deadline)
	recoverGroups(t, c, 0)
	checkKeys(t, c, 0, keys)

	for i := 1; i < 3; i++ {
		c.MustRun("--server", c.GRPC(0), "node", "remove", fmt.Sprint("n", i+1))
	}
	checkLastCopyWarnings(t, c)
	for i := 1; i < 3; i++ {
		if err := os.RemoveAll(c.Nodes[i].DataDir); err != nil {
			t.Fatal(err)
		}
		c.Start(i)
	}
	waitFullyReplicated(t, c, 0 /* node */, 3 /* replicas */)
	c.MustRun("status", "--check", "--wait", "1m", "--server", c.GRPC(0))
	if stdout, _, _ := c.Run("status", "--server", c.GRPC(0)); !strings.Contains(stdout, "survives 1 more node failure\n") {
		t.Errorf("all replicas are back, so the cluster should survive a node failure, but the status says\n%s", stdout)
	}
	c.MustVerify()
	c.Kill(0) // the new nodes must have all data
	checkKeys(t, c, 2, keys)
}

// checkLastCopyWarnings checks that the status text, its exit code and the metrics all warn that the next failure
// loses data.
func checkLastCopyWarnings(t *testing.T, c *processes.Cluster) {
	t.Helper()
	wait.NoError(t, func() error {
		stdout, _, _ := c.Run("status", "--server", c.GRPC(0))
		if !strings.Contains(stdout, "survives no further node failure: groups 1-5 have 1 of 3 copies\n") {
			return fmt.Errorf("the status says\n%s", stdout)
		}
		stdout, _, code := c.Run("status", "--check", "--server", c.GRPC(0))
		if code != 1 || !strings.Contains(stdout, "groups 1-5 have 1 of 3 copies, and another node failure may lose data: start 2 new nodes\n") {
			return fmt.Errorf("the check exits with %d and says\n%s", code, stdout)
		}
		if survived, lastCopyGroups := c.Metric(0, "flotilla_node_failures_survived"), c.Metric(0, "flotilla_groups_with_last_copy"); survived != 0 || lastCopyGroups != 5 {
			return fmt.Errorf("the metrics say that %v failures are survived, and that %v groups have one copy", survived, lastCopyGroups)
		}
		return nil
	})
}

// TestRecoveredOnTwoSides has two operators recover the config group from different nodes. The result must be two
// clusters that ignore each other's messages, and no node may switch from one to the other.
func TestRecoveredOnTwoSides(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 16, Replicas: 5, Groups: 2})
	const keys = 50
	fillAndCatchUp(t, c, keys)
	c.KillAll()
	firstRecovery, secondRecovery := recoverConfig(t, c, 0), recoverConfig(t, c, 1)
	follow := func(i int, recovery string) (string, int) {
		_, stderr, code := flotilla(t, "config", "recover", "--data-dir", c.Nodes[i].DataDir, "--follow", recovery)
		return stderr, code
	}
	if stderr, code := follow(2, firstRecovery); code != 0 {
		t.Fatalf("config recover --follow: exit %d, %s", code, stderr)
	}
	if stderr, code := follow(2, firstRecovery); code != 0 {
		t.Errorf("following the same recovery again: exit %d, %s", code, stderr)
	}
	if stderr, code := follow(2, secondRecovery); code != 1 || !strings.Contains(stderr, "another recovery") {
		t.Errorf("following the other recovery too: exit %d, want a refusal: %s", code, stderr)
	}
	for i := range 3 {
		c.Start(i)
		c.Process(i).WaitLine("grpc", wait.Deadline)
	}
	recoverGroups(t, c, 0)
	recoverGroups(t, c, 1)
	for i := range 2 {
		checkKeys(t, c, i, keys)
		if err := c.Redis(i).Set(t.Context(), "side", i, 0).Err(); err != nil {
			t.Fatal(err)
		}
	}
	waitFullyReplicated(t, c, 0 /* node */, 2 /* replicas */) // on node 0 and on the node that follows its recovery
	for i := range 2 {
		if got, err := c.Redis(i).Get(t.Context(), "side").Int(); err != nil || got != i {
			t.Errorf("side %d reads %d (error %v), want its own number", i, got, err)
		}
	}
	if a, b := statusAt(t, c, 0), statusAt(t, c, 1); a.ClusterId == b.ClusterId || !strings.HasSuffix(firstRecovery, a.ClusterId) || !strings.HasSuffix(secondRecovery, b.ClusterId) {
		t.Errorf("the clusters are %s and %s, want the two different clusters of the recoveries %s and %s", a.ClusterId, b.ClusterId, firstRecovery, secondRecovery)
	}
}

// fillAndCatchUp writes keys and waits until every replica has them.
func fillAndCatchUp(t *testing.T, c *processes.Cluster, keys int) {
	t.Helper()
	for i := range keys {
		if err := c.Redis(0).Set(t.Context(), fmt.Sprint("key", i), i, 0).Err(); err != nil {
			t.Fatal(err)
		}
	}
	waitFullyReplicated(t, c, 0, len(c.Nodes))
}

func checkKeys(t *testing.T, c *processes.Cluster, node, keys int) {
	t.Helper()
	client := c.Redis(node)
	for i := range keys {
		wait.NoError(t, func() error {
			got, err := client.Get(t.Context(), fmt.Sprint("key", i)).Int()
			if err == nil && got != i {
				t.Fatalf("key%d is %d, want its number", i, got)
			}
			return err
		})
	}
}

var followFlag = regexp.MustCompile(`--follow (\S+)`)

// recoverConfig recovers the config group from a node's data dir. It returns the argument that other nodes pass to
// --follow.
func recoverConfig(t *testing.T, c *processes.Cluster, node int) string {
	t.Helper()
	stdout, stderr, code := flotilla(t, "config", "recover", "--data-dir", c.Nodes[node].DataDir, "--accept-loss")
	match := followFlag.FindStringSubmatch(stdout)
	if code != 0 || match == nil || !strings.Contains(stdout, "flotilla backup create LOCATION --take-over") {
		t.Fatalf("config recover: exit %d, want success and advice on the next steps: %s%s", code, stdout, stderr)
	}
	return match[1]
}

// recoverGroups recovers all groups that have no leader. It retries until their lost nodes are marked down.
func recoverGroups(t *testing.T, c *processes.Cluster, node int) {
	t.Helper()
	wait.NoError(t, func() error {
		for _, g := range statusAt(t, c, node).Groups {
			if g.LeaderNode != 0 {
				continue
			}
			_, stderr, _ := c.Run("--server", c.GRPC(node), "group", "recover", fmt.Sprint(g.Id), "--accept-loss")
			return fmt.Errorf("group %d has no leader: %s", g.Id, stderr)
		}
		return nil
	})
}
