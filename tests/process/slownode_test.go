//go:build process && long

package process

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestNoNodeIsSlowAtFullLoad saturates the machine. With one group, its leader has far more work than the other nodes.
func TestNoNodeIsSlowAtFullLoad(t *testing.T) {
	for _, groups := range []int{1, 6} {
		t.Run(fmt.Sprint(groups, " groups"), func(t *testing.T) {
			c := processes.New(t, 3)
			c.Bootstrap(3, cluster.Shape{Shards: 32, Groups: groups})
			duration := soakOrShort(*soak, 35*time.Second)
			bench := c.StartCommand("bench", "--duration", duration.String(), "--clients", "512", "-o", "json")
			t.Logf("%.0f operations a second", waitBench(t, bench, duration+wait.Deadline).OpsPerS)
			for i, n := range c.Nodes {
				r, err := c.ClusterClient(i).GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest))
				if len(r.GetLinks().GetRoundTrips()) != 2 {
					t.Fatalf("%s reports the links %v (error %v), want two", n.Name, r.GetLinks(), err)
				}
				t.Logf("%s: %v", n.Name, r.Links)
			}
			events, err := c.ClusterClient(0).ListEvents(t.Context(), &flotillav1.ListEventsRequest{Limit: 1000})
			if err != nil || strings.Contains(events.String(), "node-slow") {
				t.Errorf("want no slow node, but the events are (error %v): %v", err, events)
			}
		})
	}
}
