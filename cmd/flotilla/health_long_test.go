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
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createInZones(cluster.Shape{Shards: 32, Groups: 3}, "a", "b", "c")
		c.mustRun("settings set copy-rate 128KiB")
		c.fill(300)
		sawProgress := false
		isQuiet := func() bool {
			time.Sleep(700 * time.Millisecond)
			concerns, page := c.statusCheck().Concerns, c.pageState().Health
			if !isCalm(concerns, page) {
				t.Fatalf("got %v from --check and %v from the page, want no concerns", concerns, page)
			}
			if page.Progress != nil && strings.Contains(page.Progress.Text, " to go") {
				sawProgress = true
			}
			return page.Progress == nil && c.CheckSettled() == nil
		}
		c.WaitForPreferredLeaders = false
		c.mustRun("settings set groups auto")
		for _, zone := range []string{"a", "b", "c", "a"} {
			i := c.AddNode()
			c.Nodes[i].Zone = zone
			c.Start(i)
		}
		wait.For(t, "the cluster has grown", func() bool { return isQuiet() && len(c.Map().Groups) > 7 })
		if usage := c.pageState().Nodes[7].Usage; !sawProgress || usage.Memory == 0 || usage.Started >= time.Now().UnixMilli() {
			t.Errorf("got progress = %t and usage %+v from the page, want both to be shown", sawProgress, usage)
		}
		c.mustRun("node drain n5", "node drain n6", "node drain n7")
		drainOutput := make(chan string, 1)
		go func() {
			var out strings.Builder
			c.run(t.Context(), "node drain n4 --wait", nil, &out)
			drainOutput <- out.String()
		}()
		wait.For(t, "the cluster has shrunk", func() bool { return isQuiet() && len(drainOutput) > 0 })
		if out := <-drainOutput; strings.Contains(out, "add a node") || !strings.Contains(out, "flotilla: copying ") {
			t.Errorf("got %s from the drain, want progress and no advice to add a node", out)
		}
		for i := 3; i < 7; i++ {
			c.mustRun("node drain --wait " + c.Nodes[i].Name)
			c.Stop(i)
			isQuiet()
			c.mustRun("node remove " + c.Nodes[i].Name)
		}
		isQuiet()
	})
}
