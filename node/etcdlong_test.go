//go:build long

package node

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
)

// TestLongEtcdKeepsManyLeases: one client has 25,000 leases of 10 s, and each message between nodes takes 5 ms.
func TestLongEtcdKeepsManyLeases(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.etcdCluster(3, nil)
		newEtcd(t, nodes[0], "a", store.Settings{})
		cl.Delay(5 * time.Millisecond)
		follower := nodes[(cl.LeaderOf(store.Key("a"))+1)%len(nodes)]
		dialEtcd(t, follower, "a"+etcdDomain).keepLeases(25_000, 10, 3)
	})
}
