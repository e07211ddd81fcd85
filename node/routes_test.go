package node

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

func TestTheClientOfANodeLocatesKeys(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createClusterAs(2, cluster.Shape{Shards: 1, Groups: 1, Replicas: 1})
		leader := nodes[cl.LeaderOf("key")].id()
		for _, n := range nodes {
			kv := n.servers.pool.First()
			if route, err := kv.Locate(t.Context(), "key"); err != nil || route.Leader.ID != leader {
				t.Errorf("node %d: got %+v (%v), want the leader %d", n.id(), route, err, leader)
			}
		}
	})
}
