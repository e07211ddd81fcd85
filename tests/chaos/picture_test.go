//go:build chaos

package chaos

import (
	"bytes"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/svg"
)

// These sizes are in pixels.
const (
	pictureWidth = 1000
	// plotLeft leaves room for the names of the lanes, and for the numbers on the vertical axes.
	plotLeft    = 170
	plotWidth   = pictureWidth - plotLeft - svg.Margin - 10
	laneHeight  = 20
	titleHeight = 30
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

// picture draws panels one below the other. They share the time axis.
type picture struct {
	*recording
	out bytes.Buffer
	// top is the vertical position of the next panel.
	top int
}

// drawRun returns an SVG file with the throughput and the faults of a run on one time line.
func drawRun(r *recording, subtitle string) []byte {
	p := &picture{recording: r, top: svg.HeadHeight}
	p.drawThroughput()
	p.top += 12
	p.drawOutages()
	for _, lane := range []struct{ kind, name string }{
		{bitFlip, "bits flip"}, {string(nodeFlaps), "a node flaps"}, {string(diskStalls), "a disk stalls"},
		{string(machineLost), "a machine is lost"}, {string(zoneAway), "a zone is away"}, {string(crowdsCome), "crowds come"},
		{nodeExits, "a node stops itself"},
	} {
		p.drawLane(lane.name, "fault", p.marksOf(lane.kind))
	}
	p.drawLevel("Replicas that are known to be damaged", 0, func(s second) float64 { return float64(s.damagedReplicas) })
	p.drawLevel("Memory of the largest node, in MiB", nodeMemoryBytes>>20, func(s second) float64 { return float64(s.residentBytes >> 20) })
	p.drawLevel("Time in which a task waited for a core, in %", 0, func(s second) float64 { return min(100, 100*s.cpuPressure) })
	p.drawMinutes()
	document := svg.Document{Title: "Left alone: " + r.servedText(), Subtitle: subtitle, Width: pictureWidth, Height: p.top, Style: pictureStyle}
	return document.Wrap(p.out.Bytes())
}

// x returns the horizontal position of a time.
func (p *picture) x(at time.Duration) float64 {
	return plotLeft + plotWidth*at.Seconds()/float64(len(p.seconds))
}

// drawThroughput stacks the operations of the three kinds of clients.
func (p *picture) drawThroughput() {
	const height = 150
	// stacked returns the operations at the first n ports.
	stacked := func(n int) func(second) float64 {
		return func(s second) (sum float64) {
			for _, port := range ports[:n] {
				sum += float64(s.operations[port])
			}
			return sum
		}
	}
	for i, name := range []string{"Go", "Redis", "etcd"} {
		left := plotLeft + plotWidth - 70*(len(ports)-i)
		fmt.Fprintf(&p.out, "<rect class=\"%s\" x=\"%d\" y=\"%d\" width=\"10\" height=\"10\"/>\n", ports[i], left, p.top+11)
		svg.Text(&p.out, left+14, p.top+20, "", "start", name)
	}
	axis := svg.LinearAxis(p.highest(stacked(len(ports))))
	p.beginPanel("Successful operations of the checked clients, per second", axis, axis.Ticks, height)
	for n := len(ports); n > 0; n-- {
		p.drawArea(string(ports[n-1]), axis, height, stacked(n))
	}
	p.top += height
}

// drawLevel draws a small panel with one value for each second. If limit is not 0, it is the top of the axis.
func (p *picture) drawLevel(title string, limit float64, value func(second) float64) {
	const height = 44
	axis := svg.Axis{To: limit}
	if limit == 0 {
		axis = svg.LinearAxis(max(p.highest(value), 5))
	}
	p.beginPanel(title, axis, []float64{0, axis.To}, height)
	p.drawArea("level", axis, height, value)
	if limit != 0 {
		fmt.Fprintf(&p.out, "<path class=\"limit\" d=\"M%d %dh%d\"/>\n", plotLeft, p.top, plotWidth)
	}
	p.top += height
}

func (p *picture) highest(value func(second) float64) (highest float64) {
	for _, s := range p.seconds {
		highest = max(highest, value(s))
	}
	return highest
}

// beginPanel draws a title, and a horizontal line for each tick.
func (p *picture) beginPanel(title string, axis svg.Axis, ticks []float64, height int) {
	svg.Text(&p.out, plotLeft, p.top+20, "title", "start", title)
	p.top += titleHeight
	for _, tick := range ticks {
		y := p.top + height - int(axis.Position(tick)*float64(height))
		fmt.Fprintf(&p.out, "<path class=\"grid\" d=\"M%d %dh%d\"/>\n", plotLeft, y, plotWidth)
		svg.Text(&p.out, plotLeft-8, y+4, "faint", "end", svg.FormatShort(tick))
	}
}

func (p *picture) drawArea(class string, axis svg.Axis, height int, value func(second) float64) {
	// The path counts in seconds and in pixels above the baseline, which keeps the file small.
	fmt.Fprintf(&p.out, "<path class=\"%s\" transform=\"translate(%d %d) scale(%.5f -1)\" d=\"M0 0", class, plotLeft, p.top+height, p.x(time.Second)-plotLeft)
	lastY := 0
	for i, s := range p.seconds {
		if y := int(axis.Position(value(s))*float64(height) + 0.5); y != lastY {
			fmt.Fprintf(&p.out, "H%dV%d", i, y)
			lastY = y
		}
	}
	fmt.Fprintf(&p.out, "H%dV0z\"/>\n", len(p.seconds))
}

func (p *picture) drawOutages() {
	var marks []mark
	for _, o := range p.outages() {
		marks = append(marks, mark{at: time.Duration(o.from) * time.Second, length: time.Duration(o.seconds) * time.Second})
	}
	p.drawLane("a group does not serve", "outage", marks)
}

func (p *picture) marksOf(kind string) (marks []mark) {
	for _, m := range p.marks {
		if m.kind == kind {
			marks = append(marks, m)
		}
	}
	return marks
}

// drawLane draws a row with a bar for each mark.
func (p *picture) drawLane(name, class string, marks []mark) {
	// widthMin keeps even the shortest event visible.
	const widthMin = 1.5
	svg.Text(&p.out, plotLeft-8, p.top+14, "", "end", name)
	fmt.Fprintf(&p.out, "<path class=\"grid\" d=\"M%d %dh%d\"/>\n", plotLeft, p.top+laneHeight, plotWidth)
	for _, m := range marks {
		width := max(widthMin, p.x(m.at+m.length)-p.x(m.at))
		fmt.Fprintf(&p.out, "<rect class=\"%s\" x=\"%.1f\" y=\"%d\" width=\"%.1f\" height=\"%d\"/>\n", class, p.x(m.at), p.top+4, width, laneHeight-8)
	}
	for i, m := range marks {
		// A label is left out if the next bar would cover it.
		left := p.x(m.at+m.length) + 3
		if m.label != "" && (i+1 == len(marks) || p.x(marks[i+1].at) > left+float64(6*len(m.label))) {
			svg.Text(&p.out, left, p.top+14, "faint", "start", m.label)
		}
	}
	p.top += laneHeight
}

// drawMinutes draws the time axis.
func (p *picture) drawMinutes() {
	minutes := float64(len(p.seconds)) / 60
	for _, tick := range svg.LinearAxis(minutes).Ticks {
		if tick <= minutes {
			x := p.x(time.Duration(tick * float64(time.Minute)))
			fmt.Fprintf(&p.out, "<path class=\"grid\" d=\"M%.1f %dv6\"/>\n", x, p.top)
			svg.Text(&p.out, x, p.top+19, "faint", "middle", svg.FormatShort(tick))
		}
	}
	svg.Text(&p.out, plotLeft+plotWidth, p.top+34, "faint", "end", "minutes")
	p.top += 46
}
