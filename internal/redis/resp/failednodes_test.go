package resp

import (
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// failedNodeTraits returns what a client learns about a failed master without slots, and about the size of the cluster.
func failedNodeTraits(c *rawClient) string {
	var traits []string
	for line := range strings.Lines(c.do("cluster", "nodes")) {
		if fields := strings.Fields(line); len(fields) >= 8 && strings.Contains(fields[2], "fail") {
			traits = append(traits, fields[2], fields[3], strings.Join(fields[7:], " "))
		}
	}
	counts := regexp.MustCompile(`cluster_(state|slots_ok|slots_fail|known_nodes|size):\w+`)
	traits = append(traits, counts.FindAllString(c.do("cluster", "info"), -1)...)
	return strings.Join(traits, ", ")
}

const wantedFailedNodeTraits = "master,fail, -, disconnected, cluster_state:ok, cluster_slots_ok:16384, cluster_slots_fail:0, " +
	"cluster_known_nodes:3, cluster_size:2"

// Nchan stops waiting for a node only if CLUSTER NODES lists it with the flag fail.
func TestADeadNodeIsListedAsFailed(t *testing.T) {
	nodes, _, addr := startFinder(t)
	c := dial(t, addr)
	c.do("ping")
	nodes.silent[3].Store(true)
	wait.For(t, "the node has lost its slots", func() bool { return !strings.Contains(c.do("cluster", "slots"), bulkOf("n3")) })
	if got := failedNodeTraits(c); got != wantedFailedNodeTraits {
		t.Errorf("got  %s\nwant %s", got, wantedFailedNodeTraits)
	}
	if shards := c.do("cluster", "shards"); !strings.HasPrefix(shards, "*2\r\n") || strings.Contains(shards, bulkOf("n3")) {
		t.Errorf("CLUSTER SHARDS returns %q, want only the two live nodes", shards)
	}
	_, last, _ := strings.Cut(c.do("sentinel", "sentinels", "mymaster"), bulkOf("n3"))
	if want := bulkOf("flags") + bulkOf("s_down,sentinel,disconnected"); !strings.HasSuffix(last, want) {
		t.Errorf("SENTINEL SENTINELS says %q of the node, want %q", last, want)
	}
	if got, want := c.do("sentinel", "master", "mymaster"), bulkOf("num-other-sentinels")+bulkOf("2"); !strings.Contains(got, want) {
		t.Errorf("SENTINEL MASTER returns %q, want %q in it", got, want)
	}
}

func TestOnlyNchanLeavesAMovedChannelWithoutConfirmation(t *testing.T) {
	_, redisAddr, finderAddr := startFinder(t)
	// This node has the slot of the channel own, but not that of the channel moved.
	const own, moved, nchan = "{b}own", "{a}moved", "nchan_worker:{7:time:1:x}"
	confirmation := func(command, channel string, count int) string {
		return fmt.Sprintf("*3\r\n%s%s:%d\r\n", bulkOf(command), bulkOf(channel), count)
	}
	for _, client := range []struct {
		addr, channel string
		isConfirmed   bool
	}{{finderAddr, nchan, false}, {finderAddr, "other", true}, {redisAddr, nchan, true}} {
		c := dial(t, client.addr)
		c.do("subscribe", client.channel)
		c.do("ssubscribe", own)
		c.do("ssubscribe", moved)
		if client.isConfirmed {
			c.expect(confirmation("sunsubscribe", moved, 1), "sunsubscribe", moved)
		} else {
			c.send(array("sunsubscribe", moved))
		}
		c.expect(confirmation("sunsubscribe", own, 0), "sunsubscribe", own)
	}
}

// TestADeadNodeOfRedisCluster checks that the previous test expects what Redis does.
func TestADeadNodeOfRedisCluster(t *testing.T) {
	t.Parallel()
	var clients []*rawClient
	for range 3 {
		// Redis would otherwise add 10,000 to its port, which may be too much.
		bus, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		_, busPort, _ := net.SplitHostPort(bus.Addr().String())
		bus.Close()
		s := redistest.Start(t, "--cluster-enabled", "yes", "--cluster-node-timeout", "1000", "--cluster-port", busPort)
		clients = append(clients, dial(t, s.Addr))
		host, port, _ := net.SplitHostPort(s.Addr)
		for _, earlier := range clients[:len(clients)-1] {
			earlier.expect("+OK\r\n", "cluster", "meet", host, port, busPort)
		}
	}
	clients[0].expect("+OK\r\n", "cluster", "addslotsrange", "0", "8191")
	clients[1].expect("+OK\r\n", "cluster", "addslotsrange", "8192", "16383")
	for _, c := range clients {
		wait.For(t, "the nodes know each other", func() bool {
			list := c.do("cluster", "nodes")
			return strings.Count(list, "master - ") == 3 && strings.Count(list, " connected") == 3
		})
	}
	clients[2].send(array("shutdown", "nosave"))
	wait.NoError(t, func() error {
		if got := failedNodeTraits(clients[0]); got != wantedFailedNodeTraits {
			return fmt.Errorf("got %s, want %s", got, wantedFailedNodeTraits)
		}
		return nil
	})
}
