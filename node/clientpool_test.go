package node

import (
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
)

func TestRedisConnectionsShareSeveralClients(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const clients, connections, increments = 3, 6, 20
		cl.adjust = func(_ int, o *Options) { o.Cores = clients * coresPerClient }
		n := cl.found(3)[0]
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
			t.Errorf("the counter is %d", got)
		}
		used := make(map[*client.Client]bool)
		for range clients {
			used[n.servers.pool.next()] = true
		}
		if turns := n.servers.pool.turn.Load(); len(used) != clients || turns < clients+connections {
			t.Errorf("%d clients took %d turns", len(used), turns)
		}
	})
}
