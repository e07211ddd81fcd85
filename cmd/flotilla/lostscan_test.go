package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestAScanOfALostShardFails recovers a group from a replica that has missed the arrival of a shard. The group then
// redirects requests, as if the shard were moving. But waiting does not help, so a scan must not get empty pages.
func TestAScanOfALostShardFails(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(7, cluster.Shape{Shards: 2, Groups: 2})
		c.mustRun("settings set balancing off", "put key value")
		c.Settle()
		shard, source := c.Locate("key")
		// The groups are 2 and 3, so this names the other one.
		target := 2 + 3 - source
		var members []int
		for _, member := range c.Map().Groups[target-1].Members {
			for node := range c.Nodes {
				if c.ID(node) == member.NodeId {
					members = append(members, node)
				}
			}
		}
		// Commands go to the first node of the cluster, so that one must not stay down.
		slices.Sort(members)
		c.Stop(members[0])
		c.MoveShard(shard, target)
		c.Kill(members[1])
		c.Kill(members[2])
		c.Start(members[0])
		wait.For(t, "the recovery", func() bool {
			time.Sleep(time.Second)
			return c.run(t.Context(), "group recover --all --accept-loss", nil, io.Discard) == exitOK
		})
		c.WaitForConcern(concern.ShardsLost, report.Problem)

		scanAt := func(node int) (err error) {
			redis := goredis.DialNode(t, c.Cluster.Cluster.Cluster, node)
			for cursor, steps := uint64(0), 0; steps < 10; steps++ {
				if _, cursor, err = redis.Scan(t.Context(), cursor, "", 100).Result(); err != nil || cursor == 0 {
					return err
				}
			}
			t.Fatalf("a scan at node %d gets only empty pages", node)
			return nil
		}
		// Some of the nodes have no replica of the config group.
		for _, node := range c.RunningNodes() {
			if err := scanAt(node); !strings.Contains(fmt.Sprint(err), "NOTAPPLIED") {
				t.Errorf("a scan at node %d got %v, want an error", node, err)
			}
		}
		c.mustRun("shard remake --all --wait")
		c.noError(scanAt(members[0]))
	})
}
