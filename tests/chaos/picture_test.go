//go:build chaos

package chaos

import (
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/svg"
)

// These sizes are in pixels.
const (
	pictureWidth = 1000
	// plotLeft leaves room for the names of the lanes.
	plotLeft = 170
)

const pictureStyle = `
.go { fill: #0969da }
.redis { fill: #54aeff }
.etcd { fill: #b6e3ff }
.level { fill: #8c959f }
.fault { fill: #d4a72c }
.outage { fill: #cf222e }
.limit { stroke: #cf222e; stroke-dasharray: 4 3 }
@media (prefers-color-scheme: dark) {
  .go { fill: #1f6feb }
  .level { fill: #6e7681 }
  .fault { fill: #bb8009 }
  .outage { fill: #f85149 }
  .limit { stroke: #f85149 }
}
`

// picture is the chart of a recording.
type picture struct {
	*recording
	chart *svg.Timeline
}

// drawRun returns an SVG file with the throughput and the faults of a run on one time line.
func drawRun(r *recording, subtitle string) []byte {
	p := picture{r, svg.NewTimeline(len(r.seconds), plotLeft, pictureWidth)}
	p.drawThroughput()
	p.chart.Skip(12)
	p.drawOutages()
	for _, lane := range []struct{ kind, name string }{
		{bitFlip, "bits flip"}, {string(nodeFlaps), "a node flaps"}, {string(diskStalls), "a disk stalls"},
		{string(nodeSlow), "a node is slow"},
		{string(machineLost), "a machine is lost"}, {string(zoneAway), "a zone is away"}, {string(crowdsCome), "crowds come"},
		{nodeExits, "a node stops itself"},
	} {
		p.chart.AddLane(lane.name, "fault", p.spansOf(lane.kind))
	}
	p.drawLevel("Replicas that are known to be damaged", 0, func(i int) float64 { return float64(r.seconds[i].damagedReplicas) })
	p.drawLevel("Memory of the largest node, in MiB", nodeMemoryBytes>>20, func(i int) float64 { return float64(r.seconds[i].residentBytes >> 20) })
	p.drawLevel("Time in which a task waited for a core, in %", 0, func(i int) float64 { return min(100, 100*r.seconds[i].cpuPressure) })
	p.chart.AddTimeAxis(time.Minute, "minutes")
	return p.chart.Wrap(svg.Document{Title: "Left alone: " + r.servedText(), Subtitle: subtitle, Style: pictureStyle})
}

// drawThroughput stacks the operations of the three kinds of clients.
func (p picture) drawThroughput() {
	const height = 150
	// stacked returns the operations at the first n ports.
	stacked := func(n int) func(int) float64 {
		return func(i int) (sum float64) {
			for _, port := range ports[:n] {
				sum += float64(p.seconds[i].operations[port])
			}
			return sum
		}
	}
	panel := p.chart.AddPanel("Successful operations of the checked clients, per second", svg.LinearAxis(p.highest(stacked(len(ports)))), height)
	var legend []svg.Series
	for i, name := range []string{"Go", "Redis", "etcd"} {
		legend = append(legend, svg.Series{Class: string(ports[i]), Name: name})
	}
	panel.Legend(legend...)
	for n := len(ports); n > 0; n-- {
		panel.Area(string(ports[n-1]), stacked(n))
	}
}

// drawLevel draws a small panel with one value for each second. If limit is not 0, it is the top of the axis.
func (p picture) drawLevel(title string, limit float64, value func(second int) float64) {
	const height = 44
	top := limit
	if limit == 0 {
		top = svg.LinearAxis(max(p.highest(value), 5)).To
	}
	panel := p.chart.AddPanel(title, svg.Axis{To: top, Ticks: []float64{0, top}}, height)
	panel.Area("level", value)
	if limit != 0 {
		panel.Level("limit", limit)
	}
}

func (p picture) highest(value func(second int) float64) (highest float64) {
	for i := range p.seconds {
		highest = max(highest, value(i))
	}
	return highest
}

func (p picture) drawOutages() {
	var spans []svg.Span
	for _, o := range p.outages() {
		spans = append(spans, svg.Span{At: time.Duration(o.from) * time.Second, Length: time.Duration(o.seconds) * time.Second})
	}
	p.chart.AddLane("a group does not serve", "outage", spans)
}

func (p picture) spansOf(kind string) (spans []svg.Span) {
	for _, m := range p.marks {
		if m.kind == kind {
			spans = append(spans, svg.Span{At: m.at, Length: m.length, Label: m.label})
		}
	}
	return spans
}
