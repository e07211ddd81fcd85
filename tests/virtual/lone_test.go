package virtual

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// traffic is what the nodes of a cluster have sent.
type traffic struct {
	// socketWrites counts the writes to sockets, replies to clients included. Each is a system call, and so is the read
	// at the other end.
	socketWrites int
	// peerBytes counts the bytes between nodes.
	peerBytes int
}

func trafficOf(c *nodetest.Cluster) (sum traffic) {
	for _, from := range c.Nodes {
		sum.socketWrites += c.Net.PacketCount(from.Host)
		for _, to := range c.Nodes {
			if from != to {
				sum.peerBytes += c.Net.SentBytes(from.Host, to.Host)
			}
		}
	}
	return sum
}

// trafficPerCall returns the median traffic of calls that follow each other. That leaves out heartbeats and gossip.
func trafficPerCall(t *testing.T, c *nodetest.Cluster, call func() error) traffic {
	t.Helper()
	const calls = 61
	var socketWrites, peerBytes []int
	for range calls {
		before := trafficOf(c)
		if err := call(); err != nil {
			t.Fatal(err)
		}
		after := trafficOf(c)
		socketWrites = append(socketWrites, after.socketWrites-before.socketWrites)
		peerBytes = append(peerBytes, after.peerBytes-before.peerBytes)
	}
	slices.Sort(socketWrites)
	slices.Sort(peerBytes)
	return traffic{socketWrites[calls/2], peerBytes[calls/2]}
}

// TestTheMessagesOfALoneRequest counts what three nodes send for a request that shares no message with others.
func TestTheMessagesOfALoneRequest(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
		c.Settle()
		leader, follower := connTo(c, c.LeaderOf("any")), connTo(c, (c.LeaderOf("any")+1)%3)
		defer leader.close()
		defer follower.close()
		value := strings.Repeat("v", 900)
		command := func(at *conn, line string) func() error {
			return func() error {
				_, err := at.do(line)
				return err
			}
		}
		kv := c.Client()
		for _, tc := range []struct {
			name string
			call func() error
			// messages includes the reply.
			messages int
			// valueCopies is how often the value travels between nodes.
			valueCopies int
		}{
			{"SET at the leader", command(leader, "SET string "+value), 5, 2},
			{"SET at a follower", command(follower, "SET string "+value), 7, 3},
			{"HSET at the leader", command(leader, "HSET hash field "+value), 5, 2},
			{"GET at the leader", command(leader, "GET string"), 5, 0},
			{"GET at a follower", command(follower, "GET string"), 3, 0},
			{"TTL at a follower", command(follower, "TTL string"), 3, 0},
			{"HGET at a follower", command(follower, "HGET hash field"), 3, 0},
			{"HGETALL at a follower", command(follower, "HGETALL hash"), 3, 0},
			{"Get of the Go client", func() error { _, err := kv.Get(context.Background(), "string"); return err }, 5, 0},
			{"Put of the Go client", func() error { _, err := kv.Put(context.Background(), "string", []byte(value)); return err }, 5, 2},
		} {
			got := trafficPerCall(t, c, tc.call)
			if got.socketWrites > tc.messages || got.peerBytes/len(value) > tc.valueCopies {
				t.Errorf("%s costs %d writes to sockets, and %d bytes between nodes; want %d writes, and %d copies of %d bytes",
					tc.name, got.socketWrites, got.peerBytes, tc.messages, tc.valueCopies, len(value))
			}
		}
	})
}

func TestReadsStayOnTheirNodeAgainAfterAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
		c.Settle()
		leader := c.LeaderOf("any")
		follower := connTo(c, (leader+1)%3)
		defer follower.close()
		if _, err := follower.do("SET k old"); err != nil {
			t.Fatal(err)
		}
		for _, other := range []int{leader, (leader + 2) % 3} {
			c.Net.Cut(c.Nodes[other].Host, c.Nodes[follower.node].Host)
		}
		if err := follower.send("SET k new"); err != nil {
			t.Fatal(err)
		}
		if reply, err := follower.receive(time.Minute); !strings.HasPrefix(fmt.Sprint(err), "UNKNOWN") {
			t.Fatalf("SET returned %v (error %v), want an unknown outcome", reply, err)
		}
		c.Net.HealAll()
		time.Sleep(10 * time.Second)
		c.Settle()
		got := trafficPerCall(t, c, func() error { _, err := follower.do("GET k"); return err })
		if got.socketWrites > 3 {
			t.Errorf("GET costs %d writes to sockets, want 3", got.socketWrites)
		}
	})
}

// TestALoneReadAtAFollowerIsAnOrdinaryCommand checks what the Redis port promises for all commands, on a read that the
// node's own replica answers.
func TestALoneReadAtAFollowerIsAnOrdinaryCommand(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
		c.Settle()
		leaderNode := c.LeaderOf("any")
		followerNode := (leaderNode + 1) % 3
		// The follower learns of each write after the writer does.
		c.Net.SetDelay(c.Nodes[leaderNode].Host, c.Nodes[followerNode].Host, 20*time.Millisecond)
		writer, reader := connTo(c, leaderNode), connTo(c, followerNode)
		defer writer.close()
		defer reader.close()
		expect := func(at *conn, line, want string) {
			t.Helper()
			reply, err := at.do(line)
			if got := fmt.Sprint(reply, err); !strings.Contains(got, want) {
				t.Fatalf("%s returned %q, want %q in it", line, got, want)
			}
		}
		for i := range 5 {
			expect(writer, fmt.Sprint("SET k value-", i), "OK")
			expect(reader, "GET k", fmt.Sprint("value-", i))
		}
		expect(reader, "SLOWLOG GET 1", "[get k]")

		expect(reader, "HELLO 3", "proto")
		expect(reader, "CLIENT TRACKING ON", "OK")
		expect(reader, "GET k", "value-4")
		expect(writer, "SET k new", "OK")
		if message, err := reader.receive(readTimeout); fmt.Sprint(message) != "[invalidate [k]]" {
			t.Fatalf("after a write, the reader got %v (error %v), want an invalidation", message, err)
		}

		expect(reader, "ACL SETUSER restricted on >secret ~other +get", "OK")
		expect(reader, "AUTH restricted secret", "OK")
		expect(reader, "GET k", "NOPERM")
	})
}
