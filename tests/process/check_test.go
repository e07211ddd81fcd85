//go:build process

package process

import (
	"context"
	"encoding/json"
	"fmt"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// verdict is the JSON of flotilla check.
type verdict struct {
	Verdict string `json:"verdict"`
	Ops     int    `json:"ops"`
	Unknown int    `json:"unknown"`
	Failed  int    `json:"failed"`
	Key     string `json:"key"`
}

// TestCheckWithKills lets flotilla check record while the node that leads most
// groups, and then another one, is killed with -9 and restarted: the history is
// linearizable.
func TestCheckWithKills(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	victim := c.Busiest()
	other := (victim + 1) % 3
	check := c.Begin("check", "--follower", "--duration", "1h", "-o", "json")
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
	// Deletes, conditions and reads are in it too: 2,500 entries are more
	// operations than that.
	if v.Ops < 1_000 {
		t.Errorf("only %d operations: the test tests nothing", v.Ops)
	}
}

// TestPausedLeader: a leader that was stopped while another was elected and
// overwrote a key does not answer with the old value when it goes on.
func TestPausedLeader(t *testing.T) {
	t.Parallel()
	c := processes.Found(t, 3, cluster.Shape{})
	for try := range 2 {
		if got := readAtPausedLeader(t, c, fmt.Sprintf("paused-%d", try)); got != "new" {
			t.Errorf("the leader that was paused answered %q, want %q", got, "new")
		}
	}
}

// readAtPausedLeader stops the leader of a key's group, overwrites the key
// through another node, and returns what the old leader answers to a read that
// reached it while it stood still.
func readAtPausedLeader(t *testing.T, c *processes.Cluster, key string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	leader := c.LeaderOf(key)
	other := c.Redis((leader + 1) % len(c.Nodes))
	if err := other.Set(ctx, key, "old", 0).Err(); err != nil {
		t.Fatal(err)
	}
	paused := dialDoor(t, c.RESP(leader))
	paused.send("GET", key)
	if got := paused.reply(); got != "old" { // it is connected now, too
		t.Fatalf("GET %s at its leader: %q", key, got)
	}
	c.Process(leader).Signal(syscall.SIGSTOP)
	err := other.Set(ctx, key, "new", 0).Err()
	paused.send("GET", key) // its kernel takes it
	c.Process(leader).Signal(syscall.SIGCONT)
	if err != nil {
		t.Fatalf("SET %s while its leader stands still: %v", key, err)
	}
	return paused.reply()
}
