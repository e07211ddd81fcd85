//go:build chaos

package chaos

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestASlowNodeHandsOver gives the links of the config group's leader a round trip of 300 ms.
func TestASlowNodeHandsOver(t *testing.T) {
	c := newCluster(t, clusterOptions{nodes: 3, network: "proxies", dir: t.TempDir()}, func(err error) { t.Error(err) })
	slow := c.Leader(1)
	wait.For(t, "the node has measured its links for ten seconds", func() bool {
		r, _ := c.ClusterClient(slow).GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest))
		return r.GetUptimeMs() > 12_000
	})
	id, links := c.ID(slow), c.network.(delayer)
	for _, other := range []int{(slow + 1) % 3, (slow + 2) % 3} {
		if err := errors.Join(links.delay(slow, other, 150*time.Millisecond), links.delay(other, slow, 150*time.Millisecond)); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	wait.For(t, "other nodes lead all groups", func() bool {
		return !slices.ContainsFunc(c.Status().Groups, func(g *flotillav1.GroupStatus) bool { return g.LeaderNode == id || g.LeaderNode == 0 })
	})
	took := time.Since(began)
	t.Logf("the hand-over took %v", took)
	if took > 30*time.Second {
		t.Error("want at most 30 s")
	}
	c.WaitForConcern(concern.NodeSlow, report.Warning)
	if stdout, stderr, code := c.Run("status", "--check"); code != 0 || !strings.Contains(stdout+stderr, "("+c.Nodes[slow].Name+") is slow") {
		t.Errorf("status --check exits with %d, want 0 and a warning:\n%s%s", code, stdout, stderr)
	}
}
