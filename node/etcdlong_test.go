//go:build long

package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
)

// In TestLongEtcdKeepsManyLeases, one client has 25,000 leases of 10 s, and each message
// between nodes takes 5 ms.
func TestLongEtcdKeepsManyLeases(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.etcdCluster(3, nil)
		newEtcd(t, nodes[0], "a", store.Settings{})
		cl.SetDelay(5 * time.Millisecond)
		follower := nodes[(cl.LeaderOf(store.Key("a"))+1)%len(nodes)]
		dialEtcd(t, follower, "a"+etcdDomain).keepLeases(25_000 /* leases */, 10 /* ttl */, 3 /* ttlsToRun */)
	})
}

// TestLongEtcdReadsBeforeALongHistory reads at an old revision. The history after that revision is larger
// than what one request may read.
func TestLongEtcdReadsBeforeALongHistory(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.etcdCluster(1, nil)[0]
		for _, test := range []struct{ keys, rounds, bytes int }{
			{keys: 1, rounds: 300, bytes: 1 << 20},
			{keys: 1, rounds: 5000, bytes: 20_000},
			{keys: 500, rounds: 10, bytes: 20_000},
		} {
			c := newEtcd(t, n, fmt.Sprint("e", test.rounds), store.Settings{})
			var revision int64
			for i := range test.keys {
				revision = c.put(fmt.Sprint(i), "first")
			}
			value := strings.Repeat("x", test.bytes)
			for i := range test.keys * test.rounds {
				c.put(fmt.Sprint(i%test.keys), value)
			}
			response := succeed(c.Range(c.ctx, virtual.RangeAll(revision)))(t)
			if len(response.Kvs) != test.keys || int(response.Count) != test.keys || string(response.Kvs[test.keys-1].Value) != "first" {
				t.Errorf("%+v: got %.200v, want the first value of each key", test, response)
			}
		}
	})
}
