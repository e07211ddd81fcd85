//go:build browser

package browser

import (
	"context"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestCluster checks the page of a real cluster during load, a move, a new group and a node failure.
func TestCluster(t *testing.T) {
	needBrowser(t)
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 64}) // with few shards, a new group soon has its share
	page := (&site{t: t, addr: c.HTTP(0)}).tab(1440, 1000)
	page.waitText("#summary", "All 4 groups serve, and all 3 nodes are up.")

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	client := c.Redis(0)
	go func() {
		for ctx.Err() == nil {
			client.Incr(ctx, hostileName) // the reply does not matter
		}
	}()
	page.waitText("#hot", "one key 100%") // Without a login, the page shows no names.
	page.wantNoText("body", hostileName)
	page.screenshot("cluster")
	stop()

	page.showsAfter("a move", func() {
		c.MustRun("shard", "move", "7", "3")
		c.Settle()
	}, "#moves", "shard 7", "moved", "both copies had the same digest")
	page.showsAfter("a new group", func() {
		c.MustRun("group", "add")
		c.Settle()
	}, "#summary", "All 5 groups serve")
	page.showsAfter("the death of a node", func() { c.Kill(2) }, "#summary", "n3")
	page.waitText("#nodes", "2 of 3 are up")
	page.screenshot("cluster-dead-node")
	c.Start(2)
	page.waitText("#summary", "All 5 groups serve, and all 3 nodes are up.")
}

// showsAfter runs the action, waits until the page shows the result, and logs how long that took.
func (p *tab) showsAfter(what string, action func(), selector string, parts ...string) {
	p.t.Helper()
	action()
	began := time.Now()
	p.waitText(selector, parts...)
	p.t.Logf("the page showed %s after %v", what, time.Since(began).Round(time.Millisecond))
}

// TestGrowth checks that the page shows progress, and never a warning, while a cluster grows from 3 to 7 nodes and
// shrinks again.
func TestGrowth(t *testing.T) {
	needBrowser(t)
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 64})
	c.MustRun("bench", "--keys", "2000", "--value-size", "10000", "--clients", "2", "--duration", "1s", "--keep")
	c.SetSetting("copy-rate", "512KiB")
	page := (&site{t: t, addr: c.HTTP(0)}).tab(1440, 1500)
	page.waitText("#summary", "all 3 nodes are up")
	page.waitText("#legend", "idle", "low to high load", "not served")
	page.waitText("#nodes", "CPU", "Memory", "uptime", "core")
	js[int](page, `window.alarms = new Set(); setInterval(() => {
		for (const sign of document.querySelectorAll(':is(#problems, .body) .sign:is(.warning, .problem)')) alarms.add(sign.closest('li, tr').innerText);
	}, 100)`)

	c.SetSetting("groups", "auto")
	for range 4 {
		c.Start(c.AddNode())
	}
	page.waitText("#summary", "all 7 nodes are up")
	page.waitText("#progress", "done", "left", "/s", "to go")
	page.screenshot("growing")
	c.SetSetting("copy-rate", "default")
	page.waitText("#problems", "Nothing is moving")
	c.SetSetting("copy-rate", "512KiB")
	for _, n := range c.Nodes[3:] {
		c.MustRun("node", "drain", n.Name)
	}
	page.waitText("#progress", "replica", "to go")
	page.screenshot("shrinking")
	c.SetSetting("copy-rate", "default")
	for i := 3; i < 7; i++ {
		c.MustRun("node", "drain", c.Nodes[i].Name, "--wait")
		c.Stop(i)
		c.MustRun("node", "remove", c.Nodes[i].Name)
	}
	page.waitText("#summary", "all 3 nodes are up")
	// Warnings about free space depend on the disk of the machine that runs the test.
	if alarms := js[[]string](page, "[...alarms].filter(text => !text.includes('free on its disk'))"); len(alarms) > 0 {
		t.Errorf("the page has warned: %q", alarms)
	}
}
