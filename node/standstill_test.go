package node

import (
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// TestANodeSaysThatItStandsStill checks that a node with a hanging worker loses its
// leaderships, and still reports what is wrong.
func TestANodeSaysThatItStandsStill(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const group = 2
		nodes := cl.createCluster(3)
		leader := func(n testNode) raft.NodeID {
			m, _, _ := n.host.Load().Leader(group)
			return m.Node
		}
		i := slices.IndexFunc(nodes, func(n testNode) bool { return leader(n) == n.id() })
		if i < 0 {
			t.Fatal("nobody leads the group")
		}
		stuck, other := nodes[i], nodes[(i+1)%len(nodes)]
		release := make(chan struct{})
		resume := sync.OnceFunc(func() { close(release) })
		t.Cleanup(resume)
		// The worker runs this callback, so the worker hangs while the callback blocks.
		stuck.host.Load().ReadIndex(group, multiraft.ReadOptions{}, func(raft.Index, error) { <-release })

		wait.For(t, "the node notices the standstill", func() bool { return stuck.host.Load().Stuck() != "" })
		wait.For(t, "another node leads the group", func() bool { id := leader(other); return id != 0 && id != stuck.id() })
		status, body := stuck.get("/readyz")
		if status != http.StatusServiceUnavailable || !strings.Contains(body, "to make progress") {
			t.Errorf("/readyz returns %d, want 503 because of the standstill: %s", status, body)
		}
		if _, body := stuck.get("/metrics"); !strings.Contains(body, "flotilla_standstills_total 1") {
			t.Errorf("no standstill in the metrics:\n%s", body)
		}
		if id := stuck.servers.pool.Self(); id != 0 {
			t.Errorf("reads go to replicas of node %d, which stands still", id)
		}
		resume()
		cl.Settle()
		if id := stuck.servers.pool.Self(); id != stuck.id() {
			t.Errorf("after the standstill, the node's own client has the node ID %d, want %d", id, stuck.id())
		}
	})
}
