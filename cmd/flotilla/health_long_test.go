//go:build long

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestLongHealthyGrowthShowsNoWarning(t *testing.T) {
	operate(t, func(t *testing.T, c operated) {
		c.foundInZones(cluster.Shape{Shards: 32, Groups: 3}, "a", "b", "c")
		c.must("settings set copy-rate 128KiB")
		c.fill(300)
		sawProgress := false
		calm := func() bool {
			time.Sleep(700 * time.Millisecond)
			all, page := c.check().Concerns, c.page().Health
			if len(all) > 0 || page.Level != "ok" {
				t.Fatalf("--check has %v, and the page %v", all, page)
			}
			sawProgress = sawProgress || page.Progress != nil && strings.Contains(page.Progress.Text, " to go")
			return page.Progress == nil && c.Unsettled() == nil
		}
		c.LeadersRest = false
		c.must("settings set groups auto")
		for _, zone := range []string{"a", "b", "c", "a"} {
			i := c.Add()
			c.Nodes[i].Zone = zone
			c.Start(i)
		}
		wait.For(t, "the cluster has grown", func() bool { return calm() && len(c.Map().Groups) > 7 })
		if usage := c.page().Nodes[7].Usage; !sawProgress || usage.Memory == 0 || usage.Started >= time.Now().UnixMilli() {
			t.Errorf("the page has shown progress: %t, and has %+v", sawProgress, usage)
		}
		c.must("node drain n5", "node drain n6", "node drain n7")
		drained := make(chan string, 1)
		go func() {
			var out strings.Builder
			c.run(t.Context(), "node drain n4 --wait", nil, &out)
			drained <- out.String()
		}()
		wait.For(t, "the cluster has shrunk", func() bool { return calm() && len(drained) > 0 })
		if out := <-drained; strings.Contains(out, "add a node") || !strings.Contains(out, "flotilla: copying ") {
			t.Errorf("the drain has printed: %s", out)
		}
		for i := 3; i < 7; i++ {
			c.must("node drain --wait " + c.Nodes[i].Name)
			c.Stop(i)
			calm()
			c.must("node remove " + c.Nodes[i].Name)
		}
		calm()
	})
}
