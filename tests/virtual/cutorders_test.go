package virtual

import (
	"context"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/raft"
)

// detourMax is the longest wait that docs/reference/faults.md allows if one link is cut.
const detourMax = 2 * time.Second

// forEachCutAge runs a test several times. The test cuts a link, waits for the duration age, and then sends an order,
// which is a request to the config group. Each run has a new cluster, so that the nodes still use the connections over
// which they joined.
func forEachCutAge(t *testing.T, test func(t *testing.T, c *nodetest.Cluster, age time.Duration)) {
	t.Parallel()
	for _, age := range []time.Duration{0, 3 * time.Second, 20 * time.Second} {
		t.Run(age.String(), func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) { test(t, c, age) })
		})
	}
}

func TestRedisOrdersAvoidACutLink(t *testing.T) {
	forEachCutAge(t, func(t *testing.T, c *nodetest.Cluster, age time.Duration) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 1})
		leader := c.Leader(uint64(raft.ConfigGroup))
		entryNode := (leader + 1) % len(c.Nodes)
		c.Cut(entryNode, leader)
		time.Sleep(age)
		var clients sync.WaitGroup
		for _, command := range []string{"ACL SETUSER app on", "ACL SETUSER app off", "ACL DELUSER app"} {
			clients.Go(func() {
				admin, began := connTo(c, entryNode), time.Now()
				defer admin.close()
				if _, err := admin.do(command); err != nil || time.Since(began) > detourMax {
					t.Errorf("%s returned %v after %v, want success within %v", command, err, time.Since(began), detourMax)
				}
			})
		}
		clients.Wait()
	})
}

func TestAllOrdersAvoidACutLink(t *testing.T) {
	forEachCutAge(t, func(t *testing.T, c *nodetest.Cluster, age time.Duration) {
		kinds := setUpOrders(c)
		leader, entryNode := c.Leader(uint64(raft.ConfigGroup)), 0
		for entryNode == leader || entryNode == c.Leader(2) || entryNode == c.Leader(3) {
			entryNode++
		}
		c.Cut(entryNode, leader)
		time.Sleep(age)
		for _, kind := range kinds {
			for _, send := range []order{kind.first, kind.followUp} {
				// Before some orders, the leader waits two seconds for a node that has just become silent.
				ctx, cancel := context.WithTimeout(t.Context(), detourMax+time.Second)
				_, err := send(ctx, c.Conn(entryNode))
				cancel()
				// A refusal counts as a response. The leader refuses some orders because it considers the node down.
				if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
					t.Errorf("the order %q got no response: %v", kind.name, err)
				}
			}
		}
	})
}
