//go:build process

package process

import (
	"context"
	"encoding/json"
	"fmt"
	"syscall"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// verdict is the JSON output of flotilla check.
type verdict struct {
	Verdict string `json:"verdict"`
	Ops     int    `json:"ops"`
	Unknown int    `json:"unknown"`
	Failed  int    `json:"failed"`
	Key     string `json:"key"`
}

// TestCheckWithKills runs flotilla check while two nodes are killed with -9 and restarted in turn. The first is the
// node that leads the most groups. The recorded history must be linearizable.
func TestCheckWithKills(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	victim := c.BusiestNode()
	other := (victim + 1) % 3
	check := c.StartCommand("check", "--duration", "1h", "-o", "json")
	for _, victim := range []int{victim, other} {
		waitApplied(t, c, 500)
		c.Kill(victim)
		waitApplied(t, c, 500)
		c.Start(victim)
		c.WaitReady(victim)
	}
	waitApplied(t, c, 500)
	check.Interrupt()
	stdout, stderr, code := check.Wait(wait.Deadline)
	var v verdict
	if err := json.Unmarshal([]byte(stdout), &v); err != nil {
		t.Fatalf("flotilla check: exit %d, %v\n%s%s", code, err, stdout, stderr)
	}
	t.Logf("%s: %d operations, %d unknown, %d failed", v.Verdict, v.Ops, v.Unknown, v.Failed)
	if code != 0 || v.Verdict != "linearizable" {
		t.Errorf("flotilla check: exit %d, %s\n%s", code, stdout, stderr)
	}
	// The test has waited for 2,500 log entries, and the history also includes reads. So it must have well over 1,000
	// operations.
	if v.Ops < 1_000 {
		t.Errorf("got %d operations, want at least 1,000", v.Ops)
	}
}

// TestPausedLeader suspends a leader while a new leader is elected and overwrites a key. After it resumes, the old
// leader must not return the old value.
func TestPausedLeader(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	for attempt := range 2 {
		if got := readAtPausedLeader(t, c, fmt.Sprintf("paused-%d", attempt)); got != "new" {
			t.Errorf("the leader that was paused answered %q, want %q", got, "new")
		}
	}
}

// readAtPausedLeader suspends the leader of a key's group and overwrites the key through another node. It returns the
// old leader's reply to a read that arrived while it was suspended.
func readAtPausedLeader(t *testing.T, c *processes.Cluster, key string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	leader := c.LeaderOf(key)
	otherNode := c.Redis((leader + 1) % len(c.Nodes))
	if err := otherNode.Set(ctx, key, "old", 0).Err(); err != nil {
		t.Fatal(err)
	}
	leaderConn := dialRaw(t, c.RESP(leader))
	leaderConn.send("GET", key)
	// This round trip also ensures that the node has accepted the connection.
	if got := leaderConn.reply(); got != "old" {
		t.Fatalf("GET %s at its leader: %q", key, got)
	}
	c.Process(leader).Signal(syscall.SIGSTOP)
	// After earlier pauses, nodes wait up to 4.5 s longer for each other, which exceeds the timeout of a command.
	err := otherNode.Set(ctx, key, "new", 0).Err()
	for redis.HasErrorPrefix(err, "UNKNOWN") || redis.HasErrorPrefix(err, "NOTAPPLIED") {
		err = otherNode.Set(ctx, key, "new", 0).Err()
	}
	leaderConn.send("GET", key) // the kernel buffers the request
	c.Process(leader).Signal(syscall.SIGCONT)
	if err != nil {
		t.Fatalf("SET %s while its leader is suspended: %v", key, err)
	}
	return leaderConn.reply()
}
