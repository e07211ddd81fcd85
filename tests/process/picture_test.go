//go:build process && long

package process

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/svg"
)

var (
	picturePath = flag.String("picture", "", "TestGrowLoseAndDrain: keep the picture in this SVG `file`")
	steadyRate  = flag.Int("steady-rate", 1000, "TestGrowLoseAndDrain: requests per second")
)

// pictureRest is how long the picture shows the cluster at rest before and after each event.
const pictureRest = 15 * time.Second

// TestGrowLoseAndDrain draws the README's picture. Under a steady load, a cluster grows from 3 to 6 nodes, loses one and
// drains one. No request may fail, and no write may be lost.
func TestGrowLoseAndDrain(t *testing.T) {
	// These nodes are in different zones, so each zone keeps one.
	const killed, drained = 1, 5
	if *steadyRate < 1 {
		t.Fatalf("-steady-rate %d: want at least 1", *steadyRate)
	}
	c := bootstrapInZones(t, nil, "--shards", "64")
	c.SetSetting("replace-after", "10s")
	data := rows{count: 50_000, seed: 1, isStarved: true}
	data.load(t, c.RESP(0))
	load := startSteadyLoad(t, c, data, *steadyRate)
	pause(t.Context(), pictureRest)

	var events []svg.Event
	// The function action returns when the cluster has reached the outcome.
	event := func(label, outcome string, action func()) {
		began := load.now()
		action()
		length := load.now() - began
		outcome = fmt.Sprintf("%s after %.0f s", outcome, length.Seconds())
		events = append(events, svg.Event{Span: svg.Span{At: began, Length: length, Label: label}, Outcome: outcome})
		t.Logf("at %.0f s, %s: %s", began.Seconds(), label, outcome)
		pause(t.Context(), pictureRest)
	}
	event("3 nodes join", "balanced", func() {
		addInZones(c, 6)
		c.StartAll()
		wait.For(t, "the registration of the new nodes", func() bool { return len(c.Map().Nodes) == 6 })
		runWaitBalanced(t, c)
	})
	for _, n := range c.Status().Nodes {
		if n.Replicas < 1 {
			t.Errorf("%s has %d replicas in a balanced cluster", n.Node.Name, n.Replicas)
		}
	}
	event("kill -9 "+c.Nodes[killed].Name, "replicas rebuilt", func() {
		c.Kill(killed)
		waitWithoutReplicas(t, c, killed)
	})
	event("drain "+c.Nodes[drained].Name, "empty", func() {
		c.MustRun("node", "drain", c.Nodes[drained].Name, "--wait")
		waitWithoutReplicas(t, c, drained)
	})

	data = load.stop()
	t.Logf("%+v", load.total)
	if load.err != nil {
		t.Fatalf("%d requests have failed; one error: %v", load.total.Failed, load.err)
	}
	data.check(t, c.RESP(0))
	c.MustVerify()
	if t.Failed() {
		return // The picture would claim a success.
	}
	path := cmp.Or(*picturePath, filepath.Join(t.TempDir(), "growth.svg"))
	if err := os.WriteFile(path, drawGrowth(c, load, events), 0o644); err != nil {
		t.Fatal(err)
	}
}

// waitWithoutReplicas waits until no group has a member on a node, and all new members vote.
func waitWithoutReplicas(t *testing.T, c *processes.Cluster, node int) {
	t.Helper()
	id := c.ID(node)
	wait.NoError(t, func() error {
		for _, g := range c.Map().Groups {
			for _, m := range g.Members {
				if m.NodeId == id || m.Learner {
					pause(t.Context(), 250*time.Millisecond) // Frequent requests for the map would add to the load.
					return fmt.Errorf("group %d has the member %v", g.Id, m)
				}
			}
		}
		return nil
	})
}

// growthStyle has a class for the name of each node. The first nodes are blue, and the new ones green.
const growthStyle = `
.event { fill: #bf8700 }
.during { fill: #d4a72c; opacity: 0.14 }
.rate, .p99 { fill: #0969da; stroke: #0969da; stroke-width: 1.8; stroke-linejoin: round }
.median { fill: #818b98; stroke: #818b98; stroke-width: 1.2; stroke-linejoin: round }
.n1 { fill: #0550ae } .n2 { fill: #218bff } .n3 { fill: #80ccff }
.n4 { fill: #116329 } .n5 { fill: #2da44e } .n6 { fill: #6fdd8b }
@media (prefers-color-scheme: dark) {
  .event { fill: #d29922 }
  .rate, .p99 { fill: #58a6ff; stroke: #58a6ff }
}
`

// drawGrowth returns an SVG file with the requests, their latency and the leaders during the events.
func drawGrowth(c *processes.Cluster, load *steadyLoad, events []svg.Event) []byte {
	const left, width = 56, 880
	seconds := load.seconds
	chart := svg.NewTimeline(len(seconds), left, width)
	chart.AddEvents("event", events)
	addPanel := func(title string, axis svg.Axis, height int) svg.Panel {
		panel := chart.AddPanel(title, axis, height)
		panel.Shade("during", events)
		return panel
	}

	// The axis has room above the offered rate, so that the line does not lie on its edge.
	rateMax, fastest, slowest := 1.2*float64(*steadyRate), load.total.P50us, load.total.P99us
	for _, s := range seconds {
		rateMax = max(rateMax, s.OpsPerS)
		if s.Ops > 0 {
			fastest = min(fastest, s.P50us)
			slowest = max(slowest, s.P99us)
		}
	}
	addPanel("Successful requests per second", svg.LinearAxis(rateMax), 80).Line("rate", func(i int) float64 { return seconds[i].OpsPerS })

	latency := addPanel("Latency in each second, in ms (logarithmic)", svg.LogAxis(milliseconds(fastest), milliseconds(slowest)), 130)
	latency.Legend(svg.Series{Class: "p99", Name: "p99"}, svg.Series{Class: "median", Name: "median"})
	latency.Line("median", func(i int) float64 { return milliseconds(seconds[i].P50us) })
	latency.Line("p99", func(i int) float64 { return milliseconds(seconds[i].P99us) })

	shards := float64(len(c.Map().Shards))
	leaders := chart.AddPanel("Share of the shards that each node leads, in %", svg.Axis{To: 100, Ticks: []float64{0, 50, 100}}, 100)
	var legend []svg.Series
	for _, n := range c.Nodes {
		legend = append(legend, svg.Series{Class: n.Name, Name: n.Name})
	}
	leaders.Legend(legend...)
	for top, n := range slices.Backward(c.Nodes) {
		leaders.Area(n.Name, func(i int) float64 {
			sum := 0
			for _, below := range c.Nodes[:top+1] {
				sum += seconds[i].shardsLed[below.Name]
			}
			return 100 * float64(sum) / shards
		})
	}
	chart.AddTimeAxis(time.Second, "seconds")

	return chart.Wrap(svg.Document{
		Title: "A cluster grows from 3 to 6 nodes, loses one and drains one",
		Subtitle: fmt.Sprintf("%s requests, none failed. Over the whole run, p99 was %.1f ms, and the slowest took %.0f ms. All nodes and the client shared %d cores.",
			svg.FormatShort(float64(load.total.Ops)), milliseconds(load.total.P99us), milliseconds(load.total.MaxUs), runtime.NumCPU()),
		Style: growthStyle,
	})
}

func milliseconds(microseconds int64) float64 { return float64(microseconds) / 1000 }
