package node

import (
	"slices"
	"sync"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/node/internal/ownclient"
)

func TestRedisConnectionsShareSeveralClients(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const clients, connections, increments = 3, 6, 20
		cl.adjust = func(_ int, o *Options) { o.Cores = clients * ownclient.CoresPerClient }
		n := cl.createCluster(3)[0]
		var running sync.WaitGroup
		for range connections {
			pipeline := n.redis().Pipeline()
			for range increments {
				pipeline.Incr(t.Context(), "n")
			}
			running.Go(func() {
				if _, err := pipeline.Exec(t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
		running.Wait()
		if got := succeed(n.redis().Get(t.Context(), "n").Int())(t); got != connections*increments {
			t.Errorf("the counter is %d, want %d", got, connections*increments)
		}
		var inTurn []*client.Client
		for range clients {
			if c := n.servers.pool.Next(); !slices.Contains(inTurn, c) {
				inTurn = append(inTurn, c)
			}
		}
		if len(inTurn) != clients {
			t.Fatalf("the pool has handed out %d different clients, want %d", len(inTurn), clients)
		}
		succeed(n.redis().Incr(t.Context(), "n").Result())(t)
		if n.servers.pool.Next() != inTurn[1] {
			t.Error("a new Redis connection has not taken the next client of the pool")
		}
	})
}

// If one of a node's clients has seen a moment (a timestamp of the groups' hybrid logical clocks), the others know it too.
func TestTheClientsOfANodeShareTheirMoment(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const futureMoment = 1 << 62 // No group accepts this moment, so only the clients can pass it on.
		cl.adjust = func(_ int, o *Options) { o.Cores = 2 * ownclient.CoresPerClient }
		pool := &cl.createCluster(1)[0].servers.pool
		get := []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("k")}}}}
		moments := make(chan int64, 1)
		for i, moment := range []int64{futureMoment, 0} {
			pool.Next().Submit(&flotillav1.Request{Ops: get, Moment: moment}, func(r *flotillav1.Response, _ error) { moments <- r.GetMoment() })
			if got := <-moments; got != futureMoment {
				t.Errorf("client %d knows the moment %d, want the one that client 0 has sent", i, got)
			}
		}
	})
}
