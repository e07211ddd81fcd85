//go:build process && long

package process

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// dataReplicas lists the replicas of all groups but the config group, and counts the learners among them.
func dataReplicas(m *flotillav1.ShardMap) (text string, learners int) {
	for _, g := range m.Groups[1:] {
		for _, member := range g.Members {
			text += fmt.Sprintf("%d:%d@%d ", g.Id, member.ReplicaId, member.NodeId)
			if member.Learner {
				learners++
			}
		}
	}
	return text, learners
}

// mustReach runs an order with --wait, and returns the number of its config.
func mustReach(t *testing.T, c *processes.Cluster, args ...string) (config uint64) {
	t.Helper()
	stdout, stderr, code := c.StartCommand(append(args, "--wait", "-o", "json")...).Wait(rebalanceDeadline)
	var result struct {
		State  string
		Config uint64
	}
	if err := json.Unmarshal([]byte(stdout), &result); err != nil || code != 0 || result.State != "done" {
		t.Fatalf("%v: exit %d, %v\n%s%s", args, code, err, stdout, stderr)
	}
	return result.Config
}

// TestOrdersStateGoals undoes a drain, repeats a script of moves, and sets a leader-zone, with six nodes in four zones.
func TestOrdersStateGoals(t *testing.T) {
	c, data := processes.New(t, 0), rows{count: 20_000, seed: 1, isStarved: true}
	for _, zone := range []string{"a", "b", "c", "d", "a", "b"} {
		c.Nodes[c.AddNode()].Zone = zone
	}
	c.StartAll()
	c.MustRun("init", "--wait", "--shards", "64", "--groups", "8")
	data.load(t, c.RESP(0))
	load := startCheckedLoad(t, c)
	mustReach(t, c, "settings", "set", "balancing", "on")

	// Any later change of replicas is then due to the drain.
	c.MustRun("settings", "set", "balancing", "off")
	c.MustRun("settings", "set", "copy-rate", "64KiB")
	before, _ := dataReplicas(c.Map())
	drain := c.StartCommand("node", "drain", "n6", "--wait")
	wait.For(t, "the drain copies a replica", func() bool {
		_, learners := dataReplicas(c.Map())
		return learners > 0
	})
	mustReach(t, c, "node", "drain", "n6", "--back")
	if _, stderr, code := drain.Wait(wait.Deadline); code != 1 || !strings.Contains(stderr, "no longer being drained") {
		t.Errorf("the wait of the undone drain: exit %d, %s", code, stderr)
	}
	c.MustRun("settings", "set", "copy-rate", "default")
	c.Settle()
	if after, _ := dataReplicas(c.Map()); after != before {
		t.Errorf("the replicas are %s after the undone drain, want %s", after, before)
	}
	load.check(t, "a drain and its end", false /* mayFail */)

	plan := filepath.Join(t.TempDir(), "plan.csv")
	if err := os.WriteFile(plan, []byte("shard,group\r\n\"10-12,20\",3\r\n30,4\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	owner := c.Map().Shards[40].Group
	script := func() uint64 {
		mustReach(t, c, "shard", "move", "0-3,63", "5")
		mustReach(t, c, "shard", "move", "--file", plan)
		return mustReach(t, c, "shard", "move", "40", fmt.Sprint(owner))
	}
	if first, second := script(), script(); first != second {
		t.Errorf("the second run of the script has led from config %d to %d", first, second)
	}
	var shards []struct {
		Shard, Group uint64
		PinnedTo     uint64 `json:"pinned_to"`
	}
	if err := json.Unmarshal([]byte(c.MustRun("shard", "list", "-o", "json")), &shards); err != nil || len(shards) != 64 {
		t.Fatalf("got %d shards, %v", len(shards), err)
	}
	pins := map[uint64]uint64{0: 5, 1: 5, 2: 5, 3: 5, 63: 5, 10: 3, 11: 3, 12: 3, 20: 3, 30: 4, 40: owner}
	for _, s := range shards {
		if s.PinnedTo != pins[s.Shard] || (s.PinnedTo != 0 && s.Group != s.PinnedTo) {
			t.Errorf("got %+v, want the pin %d", s, pins[s.Shard])
		}
	}
	load.check(t, "a script of moves, twice", false /* mayFail */)

	c.MustRun("settings", "set", "leader-zone", "d")
	wait.For(t, "the status names the groups outside the zone", func() bool {
		return strings.Contains(c.MustRun("status"), `no replica in the leader-zone "d"`)
	})
	mustReach(t, c, "settings", "set", "balancing", "on")
	mustReach(t, c, "settings", "set", "leader-zone", "d")
	inZone := c.ID(3)
	for _, g := range c.Map().Groups[1:] {
		if !slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == inZone && !m.Learner }) {
			t.Errorf("group %d has no replica in the leader-zone: %v", g.Id, g.Members)
		}
	}
	load.check(t, "a leader-zone", false /* mayFail */)
	data.check(t, c.RESP(1))
	c.MustVerify()
}
