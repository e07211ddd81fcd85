package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// The only node that could take the drained replica is down. It has no replica itself.
func TestAStalledDrainIsShownButAddsNoProblem(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 2, Groups: 1})
		c.mustRun("settings set balancing off")
		spare := c.AddNode()
		c.Start(spare)
		c.Settle()
		c.mustRun("move pause", fmt.Sprint("node drain ", c.Map().Groups[1].Members[0].NodeId))
		c.Kill(spare)
		time.Sleep(time.Minute)
		c.mustRun("move resume")
		time.Sleep(time.Minute)
		before := c.statusCheck()
		if slices.ContainsFunc(before.Concerns, func(got report.Concern) bool { return got.Kind == concern.Stalled }) {
			t.Errorf("a minute after the pause, got %v, want no stall yet", before.Concerns)
		}

		time.Sleep(time.Minute)
		c.awaitConcern(concern.Stalled, report.Warning)
		if after := c.statusCheck(); after.OK != before.OK || len(after.Problems) != len(before.Problems) {
			t.Errorf("--check had the problems %q before the warning, and has %q now", before.Problems, after.Problems)
		}
		isAboutDrain := func(p console.Problem) bool { return strings.HasPrefix(p.Text, "The drain of") }
		if page := c.pageState().Health; !slices.ContainsFunc(page.Problems, isAboutDrain) {
			t.Errorf("the page has %v, want a warning about the drain", page.Problems)
		}
		c.expect("move list", exitOK, "a node that can take the replica")
	})
}
