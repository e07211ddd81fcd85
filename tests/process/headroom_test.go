//go:build process

package process

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestASmallHeapGrowsUnderLoad checks that the command raises GOGC for a busy node, unless the user has set it.
func TestASmallHeapGrowsUnderLoad(t *testing.T) {
	const percentMetric = "go_gc_gogc_percent"
	c := processes.New(t, 2)
	c.Adjust = func(i int, line []string) []string {
		line = append(line, "--memory=1GiB")
		return append([]string{"env", "GOMEMLIMIT=", []string{"GOGC=", "GOGC=60"}[i]}, line...)
	}
	c.Bootstrap(2, cluster.Shape{Shards: 16, Replicas: 1, Groups: 1})
	// ECHO makes garbage, but leaves no data behind. The node with the user's value gets the same load, and gets it first.
	message, tuned, configured := strings.Repeat("m", 1<<20), c.Redis(0), c.Redis(1)
	wait.NoError(t, func() error {
		for range 16 {
			if err := errors.Join(configured.Echo(t.Context(), message).Err(), tuned.Echo(t.Context(), message).Err()); err != nil {
				return wait.Permanent(err)
			}
		}
		if percent := c.Metric(0, percentMetric); percent <= 50 {
			return fmt.Errorf("GOGC is %v", percent)
		}
		return nil
	})
	if percent := c.Metric(1, percentMetric); percent != 60 {
		t.Errorf("the node that was started with GOGC=60 has %v", percent)
	}
}
