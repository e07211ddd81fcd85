//go:build long

package virtual

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestLongOrdersOnABrokenLink cuts the link to the config group's leader during each kind of order, so that the node
// resends the order through a third node. After a later order, the link delivers its delayed messages, which must have
// no effect.
func TestLongOrdersOnABrokenLink(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		for _, kind := range setUpOrders(c) {
			// The sender first fetches a number for the order, which lets the config group recognize duplicates. It
			// then sends the order with that number. Cut the link during each of these two requests.
			for attempt := range 2 {
				leader := c.Leader(uint64(raft.ConfigGroup))
				// Choose a node without data, because it may be marked down while the link is cut.
				entryNode := 0
				for entryNode == leader || entryNode == c.Leader(2) || entryNode == c.Leader(3) {
					entryNode++
				}
				c.Net.SetDelay(c.Nodes[entryNode].Host, c.Nodes[leader].Host, slowLink)
				if _, err := setUser("probe", "off")(t.Context(), c.Conn(entryNode)); err != nil { // opens the connection
					t.Fatal(err)
				}
				time.AfterFunc(slowLink/2+time.Duration(attempt)*slowLink, func() { c.Cut(entryNode, leader) })
				ctx, cancel := context.WithTimeout(t.Context(), recoveryMax)
				_, err := kind.first(ctx, c.Conn(entryNode))
				cancel()
				if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
					t.Fatalf("%s: %v", kind.name, err)
				}
				_, err = kind.followUp(t.Context(), c.Conn(leader))
				if err != nil && !strings.HasSuffix(err.Error(), "it is down") { // a node that is marked down cannot be drained
					t.Fatalf("after %q: %v", kind.name, err)
				}
				eventsBefore := orderEvents(t, c)
				c.Net.HealAndReplay(c.Nodes[entryNode].Host, c.Nodes[leader].Host)
				c.Heal()
				time.Sleep(2 * failoverMax)
				if eventsAfter := orderEvents(t, c); len(eventsAfter) != len(eventsBefore) {
					t.Errorf("%s: the delayed messages have caused the events %q, want none", kind.name, eventsAfter[len(eventsBefore):])
				}
				c.SetDelay(0)
				wait.NoError(t, c.CheckSettled)
			}
		}
	})
}
