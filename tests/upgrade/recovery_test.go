//go:build process && long

package upgrade

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestNewerUsersInAMixedRecovery recovers the config group from a replica that has missed the deletion of a user. Below
// feature level 9 no node may bring the newer users in. The node that knows them must join, and keep them in a file.
func TestNewerUsersInAMixedRecovery(t *testing.T) {
	t.Parallel()
	old, current := releasedBuild(t, releases.Named("0.8.0")), currentBuild(t)
	for _, pair := range [][2]build{{old, current}, {current, old}, {current, current}} {
		recovered, informed := pair[0], pair[1]
		t.Run(recovered.name+" and "+informed.name, func(t *testing.T) {
			const laggard = 2
			c := newCluster(t, []build{old, old, recovered}, cluster.Shape{Shards: 8, Groups: 1})
			// With four nodes, the config group keeps its three replicas.
			bystander := c.addNode()
			c.start(bystander, informed)
			c.Settle()
			usersAt := func(node int) string {
				users, _ := c.TryRun(t.Context(), "user", "list", "--server", c.GRPC(node))
				return users
			}
			c.MustRun("user", "set", "gone", "on ~* +@all")
			wait.For(t, "the user", func() bool { return strings.Contains(usersAt(laggard), "gone") })
			c.Stop(laggard)
			c.waitSuccess("user", "delete", "gone", "--server", c.GRPC(bystander))
			for _, node := range []int{bystander, 0, 1} {
				c.Stop(node)
			}

			var advice string
			c.withCommandsOf(recovered, func() {
				advice = c.MustRun("config", "recover", "--accept-loss", "--data-dir", c.Nodes[laggard].DataDir)
			})
			follow := strings.Fields(regexp.MustCompile(`--last-entry \S+ --follow \S+`).FindString(advice))
			c.withCommandsOf(informed, func() {
				c.MustRun(append([]string{"config", "recover", "--data-dir", c.Nodes[bystander].DataDir}, follow...)...)
			})
			c.start(laggard, recovered)
			c.start(bystander, informed)
			c.waitSuccess("user", "set", "later", "on", "--server", c.GRPC(bystander))
			for _, node := range []int{laggard, bystander} {
				wait.For(t, "the recovered users", func() bool {
					users := usersAt(node)
					return strings.Contains(users, "gone") && strings.Contains(users, "later")
				})
			}
			if _, err := os.Stat(filepath.Join(c.Nodes[bystander].DataDir, datadir.NewerUsersFile)); err != nil {
				t.Errorf("the newer users are lost: %v", err)
			}
		})
	}
}
