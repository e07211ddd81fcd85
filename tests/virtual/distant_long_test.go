//go:build long

package virtual

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLongDistantNodes checks that connections between nodes do not get the small flow-control windows of client
// connections. Only round trips take virtual time, so the test can count them.
func TestLongDistantNodes(t *testing.T) {
	const values, valueBytes, roundTrip = 2000, 50_000, 100 * time.Millisecond
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Groups: 1})
		c.AddNode()
		c.SetDelay(roundTrip / 2)
		kv, began := c.Client(), time.Now()
		var writers errgroup.Group
		writers.SetLimit(200)
		for i := range values {
			value := make([]byte, valueBytes)
			rand.Read(value)
			writers.Go(func() error {
				_, err := kv.Put(t.Context(), fmt.Sprint(i), value)
				return err
			})
		}
		if err := writers.Wait(); err != nil {
			t.Fatal(err)
		}
		replicationTime := time.Since(began)

		c.Start(3)
		c.WaitReady(3)
		began = time.Now()
		follower := c.ID((c.Leader(2) + 1) % 3)
		drain := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: follower}}
		if _, err := c.ClusterClient(0).ChangeCluster(t.Context(), drain); err != nil {
			t.Fatal(err)
		}
		waitUntilSent := func(bytes int) time.Duration {
			leader := c.Nodes[c.Leader(2)].Host
			wait.For(t, "the snapshot is sent", func() bool { return c.Net.SentBytes(leader, c.Nodes[3].Host) > bytes })
			return time.Since(began)
		}
		snapshotBegan, snapshotEnded := waitUntilSent(10*valueBytes), waitUntilSent(values*valueBytes)
		t.Logf("replication took %v; the snapshot began after %v, and took %v", replicationTime, snapshotBegan, snapshotEnded-snapshotBegan)
		if replicationTime > 60*roundTrip || snapshotEnded-snapshotBegan > 60*roundTrip {
			t.Error("100 MB took more than 60 round trips")
		}
	})
}
