//go:build long

package virtual

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// createInZones creates a cluster in three zones, with one group per node.
func createInZones(c *nodetest.Cluster, nodes int) {
	for i := range nodes {
		c.Nodes[c.AddNode()].Zone = fmt.Sprint("zone", i%3)
	}
	c.Bootstrap(nodes, cluster.Shape{Shards: 64, Groups: nodes})
}

func packetsSentByAll(c *nodetest.Cluster) (packets int) {
	for _, n := range c.Nodes {
		packets += c.Net.PacketCount(n.Host)
	}
	return packets
}

// writeEverywhere writes to most shards through each node.
func writeEverywhere(t *testing.T, c *nodetest.Cluster) {
	for i := range c.Nodes {
		conn := connTo(c, i)
		for k := range 64 {
			if _, err := conn.do("SET", fmt.Sprint("key:", k), 1); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// TestLongAnIdleNodeSendsTheSameAtAnySize checks that an idle node's traffic does not depend on the size of the
// cluster, even after it has talked to all other nodes.
func TestLongAnIdleNodeSendsTheSameAtAnySize(t *testing.T) {
	perSecond := make(map[int]float64)
	for _, nodes := range []int{6, 18} {
		nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
			const seconds = 20
			createInZones(c, nodes)
			writeEverywhere(t, c)
			time.Sleep(90 * time.Second)
			before := packetsSentByAll(c)
			time.Sleep(seconds * time.Second)
			after := packetsSentByAll(c)
			perSecond[nodes] = float64(after-before) / seconds / float64(nodes)
		})
	}
	t.Logf("packets a second of a node, by the number of nodes: %.1f", []float64{perSecond[6], perSecond[18]})
	if ratio := perSecond[18] / perSecond[6]; ratio > 1.5 {
		t.Errorf("a node among 18 sends %.2f times as much as one among 6, want at most 1.5 times", ratio)
	}
}

// nonPartnerOf returns a node that shares no group with the given node.
func nonPartnerOf(t *testing.T, c *nodetest.Cluster, node int) int {
	partners, id := make(map[uint64]bool), c.ID(node)
	for _, g := range c.Map().Groups {
		var members []uint64
		for _, m := range g.Members {
			members = append(members, m.NodeId)
		}
		for _, other := range members {
			partners[other] = partners[other] || slices.Contains(members, id)
		}
	}
	for i := range c.Nodes {
		if !partners[c.ID(i)] && i != c.Leader(1) {
			return i
		}
	}
	t.Fatal("the node shares a group with all others")
	return 0
}

// TestLongNodesThatDoNotPingEachOther checks requests whose leader shares no group with the client's node, so that the
// two nodes do not ping each other.
func TestLongNodesThatDoNotPingEachOther(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const nodes = 12
		createInZones(c, nodes)
		key := "key"
		for c.LeaderOf(key) == c.Leader(1) {
			key += "+"
		}
		leaderNode := c.LeaderOf(key)
		clientNode := nonPartnerOf(t, c, leaderNode)
		redis, finder := connTo(c, clientNode), &conn{cluster: c, node: clientNode, usesFinderPort: true}
		set := func(situation string, limit time.Duration) {
			t.Helper()
			began := time.Now()
			if _, err := redis.do("SET", key, 1); err != nil || time.Since(began) > limit {
				t.Errorf("%s, a write took %v (error %v), want at most %v", situation, time.Since(began), err, limit)
			}
		}
		checkAdvertised := func(want int) func() error {
			return func() error {
				shards, err := finder.do("CLUSTER", "SHARDS")
				if all, _ := shards.([]any); len(all) != want {
					return fmt.Errorf("the finder port names %d nodes, not %d: %v", len(all), want, err)
				}
				return nil
			}
		}
		wait.NoError(t, checkAdvertised(nodes))
		set("at first", 100*time.Millisecond)
		time.Sleep(5 * time.Second)
		c.Cut(clientNode, leaderNode)
		set("after the link has broken", time.Second)
		c.Heal()
		time.Sleep(45 * time.Second)
		wait.NoError(t, checkAdvertised(nodes))

		c.Unplug(leaderNode)
		time.Sleep(1200 * time.Millisecond)
		if err := checkAdvertised(nodes - 1)(); err != nil {
			t.Error(err)
		}
		c.Heal()
		c.Settle()
		time.Sleep(45 * time.Second)
		set("after the leader's return", 100*time.Millisecond)
		c.Unplug(c.LeaderOf(key))
		set("after the loss of the leader", 1500*time.Millisecond)
		c.Heal()
		c.Settle()
		wait.NoError(t, checkAdvertised(nodes))

		if configLeader := c.Leader(1); configLeader != clientNode {
			c.Unplug(configLeader)
			time.Sleep(2500 * time.Millisecond)
			if err := checkAdvertised(nodes - 1)(); err != nil {
				t.Errorf("without the config group's leader, which watches all nodes: %v", err)
			}
		}
	})
}
