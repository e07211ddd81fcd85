package node

import (
	"sync"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
)

func TestRedisConnectionsShareSeveralClients(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const clients, connections, increments = 3, 6, 20
		cl.adjust = func(_ int, o *Options) { o.Cores = clients * coresPerClient }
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
		used := make(map[*client.Client]bool)
		for range clients {
			used[n.servers.pool.next()] = true
		}
		if handedOut := n.servers.pool.handedOut.Load(); len(used) != clients || handedOut < clients+connections {
			t.Errorf("the pool has handed out %d different clients in %d calls, want %d clients in at least %d calls", len(used), handedOut, clients, clients+connections)
		}
	})
}

// If one of a node's clients has seen a moment (a timestamp of the groups' hybrid logical clocks), the others know it too.
func TestTheClientsOfANodeShareTheirMoment(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const futureMoment = 1 << 62 // No group accepts this moment, so only the clients can pass it on.
		cl.adjust = func(_ int, o *Options) { o.Cores = 2 * coresPerClient }
		clients := cl.createCluster(1)[0].servers.pool.clients
		get := []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("k")}}}}
		moments := make(chan int64, 1)
		for i, moment := range []int64{futureMoment, 0} {
			clients[i].Submit(&flotillav1.Request{Ops: get, Moment: moment}, func(r *flotillav1.Response, _ error) { moments <- r.GetMoment() })
			if got := <-moments; got != futureMoment {
				t.Errorf("client %d knows the moment %d, want the one that client 0 has sent", i, got)
			}
		}
	})
}
