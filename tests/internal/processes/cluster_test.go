//go:build process

package processes

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// TestTheHarness checks that a cluster which the harness considers settled also passes flotilla status --check.
func TestTheHarness(t *testing.T) {
	c := Bootstrap(t, 3, cluster.Shape{Shards: 16})
	c.MustRun("status", "--check")
	c.MustRun("put", "key", "value")
	leader := c.LeaderOf("key")
	c.Kill(leader)
	c.Settle()
	if _, _, code := c.Run("status", "--check"); code != 1 {
		t.Errorf("status --check with a node down: exit %d, want 1", code)
	}
	c.MoveShardOf("key")
	c.Start(leader)
	c.Settle()
	c.MustRun("status", "--check")
	if value, err := c.Redis(leader).Get(t.Context(), "key").Result(); value != "value" {
		t.Errorf("GET returned %q and error %v, want the value that was put", value, err)
	}
}

// TestTheHarnessWithDev checks that all nodes of flotilla dev stop and start together, and keep their data.
func TestTheHarnessWithDev(t *testing.T) {
	c := BootstrapDev(t, 3, cluster.Shape{Shards: 16})
	c.MustRun("put", "key", "value")
	c.Kill(1)
	if running := c.RunningNodes(); len(running) > 0 {
		t.Fatalf("nodes %v still run", running)
	}
	c.Start(2)
	c.Settle()
	if value, err := c.Redis(0).Get(t.Context(), "key").Result(); value != "value" {
		t.Errorf("GET returned %q and error %v, want the value that was put", value, err)
	}
}
