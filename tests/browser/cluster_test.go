//go:build browser

package browser

import (
	"context"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestCluster looks at a real cluster while things happen to it.
func TestCluster(t *testing.T) {
	needBrowser(t)
	c := processes.Found(t, 3, cluster.Shape{Shards: 64}) // few, so that a new group soon has its share
	page := (&site{t: t, addr: c.HTTP(0)}).tab(1440, 1000)
	page.reads("#summary", "All 4 groups serve, and all 3 nodes are up.")

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	client := c.Redis(0)
	go func() {
		for ctx.Err() == nil {
			client.Incr(ctx, hostile) // only the load counts, not the reply
		}
	}()
	page.reads("#hot", hostile)
	page.picture("cluster")
	stop()

	page.soon("a move", func() {
		c.Must("shard", "move", "7", "3")
		c.Settle()
	}, "#moves", "shard 7", "moved", "both copies had the same digest")
	page.soon("a new group", func() {
		c.Must("group", "add")
		c.Settle()
	}, "#summary", "All 5 groups serve")
	page.soon("the death of a node", func() { c.Kill(2) }, "#summary", "n3")
	page.reads("#nodes", "2 of 3 are up")
	page.picture("cluster-dead-node")
	c.Start(2)
	page.reads("#summary", "All 5 groups serve, and all 3 nodes are up.")
}

// soon does something, waits until the page shows it, and logs how long that took.
func (p *tab) soon(what string, do func(), selector string, parts ...string) {
	p.t.Helper()
	do()
	began := time.Now()
	p.reads(selector, parts...)
	p.t.Logf("the page showed %s after %v", what, time.Since(began).Round(time.Millisecond))
}
