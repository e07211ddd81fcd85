package virtual

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// waitForProbation waits until one node is on probation for the given cause. A node gets there if it keeps failing, and
// other nodes then lead its groups (docs/reference/operations.md, Probation).
func waitForProbation(t *testing.T, c *nodetest.Cluster, cause string) {
	t.Helper()
	wait.For(t, "a probation for "+cause, func() bool {
		return strings.Contains(strings.Join(c.Status().Warnings, "\n"), cause) && c.Metric(0, "flotilla_nodes_on_probation") == 1
	})
}

func TestProbationForAFlappingLink(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 2, Groups: 1})
		time.Sleep(15 * time.Second)
		c.Stop(1)
		time.Sleep(10 * time.Second)
		c.Start(1)
		c.Settle()
		for range 3 {
			c.Isolate(2)
			time.Sleep(10 * time.Second)
			c.Heal()
			time.Sleep(10 * time.Second)
		}
		waitForProbation(t, c, "a loss of contact")
		events, err := c.ClusterClient(0).ListEvents(t.Context(), &flotillav1.ListEventsRequest{Limit: 1000})
		if failures := strings.Count(events.String(), "node-failure"); failures != 3 {
			t.Errorf("the events show %d failures (error %v), want 3, because the graceful restart must not count", failures, err)
		}
	})
}

func TestProbationForADamagedLog(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 2, Groups: 1})
		value := []byte("a value in the log")
		if _, err := c.Client().Put(t.Context(), "k", value); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		c.Stop(2)
		segments, _ := filepath.Glob(filepath.Join(c.Nodes[2].DataDir, "log", "segments", "*.log"))
		for _, path := range segments {
			text, err := os.ReadFile(path)
			if err := errors.Join(err, os.WriteFile(path, bytes.ReplaceAll(text, value, bytes.ToUpper(value)), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		c.Start(2)
		waitForProbation(t, c, "it reported a damaged log")
		c.Settle()
	})
}
