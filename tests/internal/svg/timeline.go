package svg

import (
	"bytes"
	"fmt"
	"time"
)

// These sizes are in pixels.
const (
	laneHeight  = 20
	titleHeight = 30
	// eventsHeight is the space for the two lines of text above the events.
	eventsHeight = 36
	// letterWidth is an estimate for small text.
	letterWidth = 6
)

// Timeline draws panels and lanes one below the other. They share the time axis, and have one value for each second.
type Timeline struct {
	seconds     int
	left, width int

	out bytes.Buffer
	// top is the vertical position of whatever is drawn next.
	top int
}

// NewTimeline returns an empty chart of a run that took so many seconds. left is the space for the names of lanes and
// for the numbers on the vertical axes, and width is that of the whole chart.
func NewTimeline(seconds, left, width int) *Timeline {
	return &Timeline{seconds: seconds, left: left, width: width - left - Margin - 10, top: HeadHeight}
}

// Wrap returns the SVG file. It sets the size of the document.
func (t *Timeline) Wrap(d Document) []byte {
	d.Width = t.left + t.width + Margin + 10
	d.Height = t.top
	return d.Wrap(t.out.Bytes())
}

// x returns the horizontal position of a time.
func (t *Timeline) x(at time.Duration) float64 {
	return float64(t.left) + float64(t.width)*at.Seconds()/float64(t.seconds)
}

// Skip leaves some vertical space.
func (t *Timeline) Skip(pixels int) { t.top += pixels }

// Panel is a plot of a Timeline.
type Panel struct {
	t           *Timeline
	axis        Axis
	top, height int
}

// AddPanel draws a title, and a horizontal line for each tick of the axis.
func (t *Timeline) AddPanel(title string, axis Axis, height int) Panel {
	Text(&t.out, t.left, t.top+20, "title", "start", title)
	p := Panel{t: t, axis: axis, top: t.top + titleHeight, height: height}
	for _, tick := range axis.Ticks {
		y := p.top + height - p.pixels(tick)
		fmt.Fprintf(&t.out, "<path class=\"grid\" d=\"M%d %dh%d\"/>\n", t.left, y, t.width)
		Text(&t.out, t.left-8, y+4, "faint", "end", FormatShort(tick))
	}
	t.top = p.top + height
	return p
}

// pixels returns the height of a value above the baseline. A value beyond the axis is drawn at its end.
func (p Panel) pixels(value float64) int {
	return int(p.axis.Position(min(max(value, p.axis.From), p.axis.To))*float64(p.height) + 0.5)
}

// Series is the name of an area or a line, and its CSS class.
type Series struct{ Class, Name string }

// Legend names the series, to the right of the panel's title.
func (p Panel) Legend(series ...Series) {
	left := p.t.left + p.t.width
	for _, s := range series {
		left -= legendWidth(s)
	}
	for _, s := range series {
		fmt.Fprintf(&p.t.out, "<rect class=\"%s\" x=\"%d\" y=\"%d\" width=\"10\" height=\"10\"/>\n", s.Class, left+12, p.top-19)
		Text(&p.t.out, left+26, p.top-10, "", "start", s.Name)
		left += legendWidth(s)
	}
}

func legendWidth(s Series) int { return 28 + (letterWidth+1)*len(s.Name) }

// Area fills the space below the value of each second. To stack areas, draw the sums from the highest to the lowest.
func (p Panel) Area(class string, value func(second int) float64) {
	// The path counts in seconds and in pixels above the baseline, which keeps the file small.
	t := p.t
	fmt.Fprintf(&t.out, "<path class=\"%s\" transform=\"translate(%d %d) scale(%.5f -1)\" d=\"M0 0", class, t.left, p.top+p.height, t.x(time.Second)-t.x(0))
	lastY := 0
	for i := range t.seconds {
		if y := p.pixels(value(i)); y != lastY {
			fmt.Fprintf(&t.out, "H%dV%d", i, y)
			lastY = y
		}
	}
	fmt.Fprintf(&t.out, "H%dV0z\"/>\n", t.seconds)
}

// Line connects the values of the seconds. It has a gap for each negative value.
func (p Panel) Line(class string, value func(second int) float64) {
	fmt.Fprintf(&p.t.out, "<path class=\"%s\" style=\"fill: none\" d=\"", class)
	command := "M"
	for i := range p.t.seconds {
		if value(i) < 0 {
			command = "M"
			continue
		}
		middle := time.Duration(i)*time.Second + time.Second/2
		fmt.Fprintf(&p.t.out, "%s%.1f %d", command, p.t.x(middle), p.top+p.height-p.pixels(value(i)))
		command = "L"
	}
	fmt.Fprintln(&p.t.out, "\"/>")
}

// Level draws a horizontal line at a value.
func (p Panel) Level(class string, value float64) {
	fmt.Fprintf(&p.t.out, "<path class=\"%s\" d=\"M%d %dh%d\"/>\n", class, p.t.left, p.top+p.height-p.pixels(value), p.t.width)
}

// Span is something that has happened during the run.
type Span struct {
	At, Length time.Duration
	Label      string
}

// AddLane draws a row with a bar for each span.
func (t *Timeline) AddLane(name, class string, spans []Span) {
	Text(&t.out, t.left-8, t.top+14, "", "end", name)
	fmt.Fprintf(&t.out, "<path class=\"grid\" d=\"M%d %dh%d\"/>\n", t.left, t.top+laneHeight, t.width)
	for _, s := range spans {
		t.drawBar(class, s, t.top+4, laneHeight-8)
	}
	for i, s := range spans {
		// A label is left out if the next bar would cover it.
		left := t.x(s.At+s.Length) + 3
		if s.Label != "" && (i+1 == len(spans) || t.x(spans[i+1].At) > left+float64(letterWidth*len(s.Label))) {
			Text(&t.out, left, t.top+14, "faint", "start", s.Label)
		}
	}
	t.top += laneHeight
}

func (t *Timeline) drawBar(class string, s Span, top, height int) {
	// widthMin keeps even the shortest span visible.
	const widthMin = 1.5
	width := max(widthMin, t.x(s.At+s.Length)-t.x(s.At))
	fmt.Fprintf(&t.out, "<rect class=\"%s\" x=\"%.1f\" y=\"%d\" width=\"%.1f\" height=\"%d\"/>\n", class, t.x(s.At), top, width, height)
}

// Event is a span with a second line of text.
type Event struct {
	Span
	Outcome string
}

// AddEvents draws a bar with two lines of text for each event. They must be far enough apart for their texts.
func (t *Timeline) AddEvents(class string, events []Event) {
	const barHeight = 5
	for _, e := range events {
		Text(&t.out, t.x(e.At), t.top+15, "title", "start", e.Label)
		Text(&t.out, t.x(e.At), t.top+30, "faint", "start", e.Outcome)
		t.drawBar(class, e.Span, t.top+eventsHeight, barHeight)
	}
	t.top += eventsHeight + barHeight
}

// Shade draws a bar for each event across the panel. Its class should be translucent.
func (p Panel) Shade(class string, events []Event) {
	for _, e := range events {
		p.t.drawBar(class, e.Span, p.top, p.height)
	}
}

// AddTimeAxis draws the time axis in the given unit.
func (t *Timeline) AddTimeAxis(unit time.Duration, unitName string) {
	total := float64(t.seconds) / unit.Seconds()
	// The axis is long enough for twice the ticks of a vertical one.
	step := LinearAxis(total / 2).Ticks[1]
	for n := 0.0; n*step <= total; n++ {
		x := t.x(time.Duration(n * step * float64(unit)))
		fmt.Fprintf(&t.out, "<path class=\"grid\" d=\"M%.1f %dv6\"/>\n", x, t.top)
		Text(&t.out, x, t.top+19, "faint", "middle", FormatShort(n*step))
	}
	Text(&t.out, t.left+t.width, t.top+34, "faint", "end", unitName)
	t.top += 46
}
