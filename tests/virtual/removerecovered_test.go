package virtual

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLostNodesAreRemovedRightAfterARecovery runs the manual's commands without a pause, as a script would.
func TestLostNodesAreRemovedRightAfterARecovery(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const nodes, group = 5, 2
		c.Bootstrap(nodes, cluster.Shape{Shards: 1, Groups: 1})
		var lost []uint64
		members := c.Map().Groups[1].Members
		for i := range nodes {
			if id := c.ID(i); id == members[0].NodeId || id == members[1].NodeId {
				lost = append(lost, id)
				c.Kill(i)
			}
		}
		change := func(r *flotillav1.ChangeClusterRequest) error {
			_, err := c.ClusterClient(c.RunningNodes()[0]).ChangeCluster(t.Context(), r)
			return err
		}
		// The recovery is refused until the lost nodes are marked as down.
		wait.NoError(t, func() error {
			recovery := &flotillav1.ChangeClusterRequest_RecoverGroup{RecoverGroup: &flotillav1.RecoverGroup{Group: group}}
			return change(&flotillav1.ChangeClusterRequest{Change: recovery})
		})
		for _, id := range lost {
			if err := change(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: id}}); err != nil {
				t.Errorf("node %d was not removed: %v", id, err)
			}
		}
	})
}
