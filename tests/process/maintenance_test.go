//go:build process

package process

import (
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestMaintenanceOutlastsReplaceAfter lets two scripts ask for maintenance at once. The winner's node then stays away for
// longer than replace-after, and through a crash of the config group's leader. A spare node could take its replica at any
// time, but does so only when the maintenance expires.
func TestMaintenanceOutlastsReplaceAfter(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 4, Groups: 1})
	c.MustRun("put", "key", "value")
	c.MustRun("move", "wait", "--balanced", "--timeout", wait.Deadline.String())
	c.MustRun("status", "--check", "--wait", wait.Deadline.String())
	// placement asks a node for the indexes of the data group's nodes, and for that of the config group's leader, or -1.
	placement := func(at int) (members []int, configLeader int) {
		s := statusAt(t, c, at)
		indexOf := func(id uint64) int {
			for i, n := range c.Nodes {
				if slices.ContainsFunc(s.Nodes, func(m *flotillav1.NodeStatus) bool { return m.Node.Id == id && m.Node.Name == n.Name }) {
					return i
				}
			}
			return -1
		}
		for _, r := range s.Groups[1].Replicas {
			members = append(members, indexOf(r.NodeId))
		}
		return members, indexOf(s.Groups[0].LeaderNode)
	}
	expect := func(wantCode int, want string, args ...string) {
		t.Helper()
		if stdout, stderr, code := c.Run(args...); code != wantCode || !strings.Contains(stdout+stderr, want) {
			t.Fatalf("%v: exit %d, %q, %q; want exit %d and %q", args, code, stdout, stderr, wantCode, want)
		}
	}

	members, _ := placement(0)
	var scripts []*processes.Command
	for _, i := range members[:2] {
		scripts = append(scripts, c.StartCommand("node", "maintain", c.Nodes[i].Name, "--for", "1h", "--wait"))
	}
	var accepted []int
	for i, script := range scripts {
		if _, stderr, code := script.Wait(wait.Deadline); code == 0 {
			accepted = append(accepted, members[i])
		} else if !strings.Contains(stderr, "is in maintenance until") {
			t.Fatalf("a script failed with exit %d and %q, want a refusal that names the other maintenance", code, stderr)
		}
	}
	if len(accepted) != 1 {
		t.Fatalf("the nodes %v of one group are in maintenance, want exactly one", accepted)
	}
	away, witness := accepted[0], members[2]
	name := c.Nodes[away].Name
	expect(1, "is in maintenance", "node", "can-stop", c.Nodes[witness].Name)

	c.Stop(away)
	var leader int
	wait.For(t, "another node leads the config group", func() bool {
		_, leader = placement(witness)
		return leader >= 0 && leader != away
	})
	c.Kill(leader)
	c.Start(leader)
	c.WaitReady(leader)
	wait.For(t, "only the node in maintenance is down", func() bool {
		stdout, _, code := c.Run("status", "--check")
		return code == 1 && strings.Contains(stdout, "is down, and in maintenance") && strings.Count(stdout, "is down") == 1
	})
	c.MustRun("settings", "set", "replace-after", "5s")
	wait.For(t, "the planner holds the repair back", func() bool {
		stdout, _, _ := c.Run("move", "list")
		return strings.Contains(stdout, "waits until no node is in maintenance") && strings.Contains(stdout, "add learners")
	})
	if now, _ := placement(witness); !slices.Contains(now, away) {
		t.Fatalf("the group is on the nodes %v, want node %d among them during its maintenance", now, away)
	}
	expect(0, "value", "get", "key")

	expect(0, "this replaces its maintenance", "node", "maintain", name, "--for", "1s")
	wait.For(t, "another node gets the replica after the maintenance has expired", func() bool {
		now, _ := placement(witness)
		return !slices.Contains(now, away)
	})
	expect(0, "was not in maintenance", "node", "maintain", name, "--end")
	expect(0, "value", "get", "key")
}
