package virtual

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// afterElectionMax is "a quarter of a second" in docs/reference/routing.md, If a machine is lost.
const afterElectionMax = 250 * time.Millisecond

// awaitElection returns the time at which a node learns that group 2 has another leader than the given one.
func awaitElection(t *testing.T, c *nodetest.Cluster, witness int, oldLeader uint64) time.Time {
	ctx, cancel := context.WithTimeout(t.Context(), recoveryMax)
	defer cancel()
	stream, err := flotillav1.NewLeadersClient(c.Conn(witness)).WatchLeaders(ctx, &flotillav1.WatchLeadersRequest{Local: true})
	mustSucceed(t, err)
	for {
		update, err := stream.Recv()
		mustSucceed(t, err)
		for _, l := range update.Leaders {
			if l.Group == 2 && l.Node != 0 && l.Node != oldLeader {
				// A node gathers announcements for up to 40 ms.
				return time.Now().Add(-40 * time.Millisecond)
			}
		}
	}
}

// The callers begin at different times. Those that begin before the loss have their increments in the log already.
func TestCallersFollowAnElectionAfterTheLossOfAMachine(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(4, cluster.Shape{Shards: 2, Groups: 1})
		c.Settle()
		ctx, leader := t.Context(), c.LeaderOf("n")
		type caller struct {
			name  string
			delay time.Duration
			call  func() error
		}
		var callers []caller
		increments := 0
		for _, delay := range []time.Duration{0, 100 * time.Millisecond, 400 * time.Millisecond} {
			writer, reader := c.Client(), c.Client()
			callers = append(callers,
				caller{"Incr", delay, func() error { _, err := writer.Incr(ctx, "n", 1); return err }},
				caller{"Get", delay, func() error { _, err := reader.Get(ctx, "n"); return err }},
				caller{"Hash.Incr", delay, func() error { _, err := writer.Hash("h").Incr(ctx, "f", 1); return err }})
			increments++
			for i := range c.Nodes {
				if i == leader {
					continue
				}
				for _, command := range []string{"INCR n", "GET n", `EVAL "return redis.call('INCR', KEYS[1])" 1 n`} {
					redis := connTo(c, i)
					callers = append(callers, caller{fmt.Sprint(command, " at node ", i), delay, func() error { _, err := redis.do(command); return err }})
				}
				increments += 2
			}
		}
		for _, caller := range callers {
			mustSucceed(t, caller.call())
		}
		route, err := c.Client().Locate(ctx, "n")
		mustSucceed(t, err)
		witness := -1
		for i := range c.Nodes {
			if i != leader && slices.ContainsFunc(route.Replicas, func(n client.Node) bool { return n.Addr == c.GRPC(i) }) {
				witness = i
			}
		}

		const delay = 4 * time.Millisecond
		for _, n := range c.Nodes {
			c.Net.SetDelay(n.Host, c.Nodes[leader].Host, delay)
		}
		ends := make([]time.Time, len(callers))
		var running sync.WaitGroup
		for i, caller := range callers {
			running.Go(func() {
				time.Sleep(caller.delay)
				if err := caller.call(); err != nil {
					t.Errorf("%s: %v", caller.name, err)
				}
				ends[i] = time.Now()
			})
		}
		time.Sleep(delay)
		c.Unplug(leader)
		electedAt := awaitElection(t, c, witness, uint64(route.Leader.ID))
		running.Wait()
		for i, caller := range callers {
			if late := ends[i].Sub(electedAt); late > afterElectionMax {
				t.Errorf("%s, begun after %v, has ended %v after the election", caller.name, caller.delay, late)
			}
		}
		if got, err := connTo(c, witness).do("GET n"); fmt.Sprint(got) != fmt.Sprint(2*increments) {
			t.Errorf("the counter is %v (error %v) after %d increments", got, err, 2*increments)
		}
	})
}
