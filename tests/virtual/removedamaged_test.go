package virtual

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestRemovingTheLastWholeCopyNeedsConsent(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		nodes.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
		c := tamperedCluster{nodes, t}
		c.SetSetting("verify-every", "5s")
		for _, key := range strings.Fields("a b c d e f g") {
			c.put(key, string(coldValue(key)))
		}
		c.Settle()
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: c.ID(2)}}
		c.Stop(2)
		for node := range 2 {
			c.stopAndFlip(node, string(coldValue("d")[1000:1016]))
		}
		c.Start(0)
		c.Start(1)
		wait.For(t, "two damaged replicas", func() bool {
			return c.Metric(0, "flotilla_replicas_damaged") > 0 && c.Metric(1, "flotilla_replicas_damaged") > 0
		})
		// Let the config group learn of the damage and of the stopped node.
		time.Sleep(5 * time.Second)
		if _, err := c.ClusterClient(0).ChangeCluster(t.Context(), r); !strings.Contains(fmt.Sprint(err), "--accept-loss") {
			t.Fatalf("the removal returned %v, want the advice --accept-loss", err)
		}
		r.AcceptLoss = true
		if _, err := c.ClusterClient(0).ChangeCluster(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		c.wantValue("a", string(coldValue("a")))
	})
}
