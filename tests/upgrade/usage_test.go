//go:build process && long

package upgrade

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestUsageNamesOldLeaders asks a new and an old node of a cluster in which each node leads one group.
func TestUsageNamesOldLeaders(t *testing.T) {
	old := releasedBuild(t, releases.Named("0.6.0"))
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 16, Groups: 3, Replicas: 1})
	c.restart(0, currentBuild(t))
	c.waitHealthy()
	c.withCommandsOf(currentBuild(t), func() {
		stdout, stderr, code := c.Run("usage", "--server", c.GRPC(0))
		if code != 0 || !strings.Contains(stdout, "in the shards that answered") || strings.Count(stderr, "runs a release before 0.7.0") != 2 {
			t.Errorf("at a new node: exit %d: %s%s", code, stdout, stderr)
		}
		if _, stderr, code := c.Run("usage", "--server", c.GRPC(1)); code == 0 || !strings.Contains(stderr, "release 0.7.0 or later") {
			t.Errorf("at an old node: exit %d: %s", code, stderr)
		}
	})
}
