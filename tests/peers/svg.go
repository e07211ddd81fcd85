package main

import (
	"bytes"
	"fmt"

	"github.com/flotilla-kv/flotilla/tests/internal/svg"
)

// panel is a small chart with horizontal bars above an axis.
type panel struct {
	title string
	unit  string
	axis  svg.Axis
	rows  []row
}

type row struct {
	name string
	// class is one of the CSS classes in style.
	class string
	bar
}

// These sizes are in pixels. This program cannot measure text, so it leaves
// ample room.
const (
	panelWidth = 480
	panelGap   = 24
	// nameWidth is the space for the systems' names, to the left of the bars.
	nameWidth = 168
	// labelWidth is the space for the numbers, to the right of the longest bar.
	labelWidth  = 84
	titleHeight = 30
	rowHeight   = 24
	barHeight   = 14
	axisHeight  = 40
	columns     = 2
)

// style has the CSS classes of the bars and their labels.
const style = `
.ours { fill: #0969da }
.theirs { fill: #8c959f }
.caveat { fill: none; stroke: #8c959f; stroke-dasharray: 3 2 }
.strong { font-weight: 600 }
.value { stroke: #ffffff; stroke-width: 3px; paint-order: stroke }
@media (prefers-color-scheme: dark) {
  .value { stroke: #0d1117 }
  .ours { fill: #4493f8 }
  .theirs { fill: #7d8590 }
  .caveat { stroke: #7d8590 }
}
`

// draw returns an SVG file with the panels in up to two columns. origin is the line below the title.
func draw(title, origin string, panels []panel) []byte {
	cols := min(columns, len(panels))
	width := 2*svg.Margin + cols*panelWidth + (cols-1)*panelGap
	var body bytes.Buffer
	top := svg.HeadHeight
	for i := 0; i < len(panels); i += cols {
		tallest := 0
		for j, p := range panels[i:min(i+cols, len(panels))] {
			fmt.Fprintf(&body, "<g transform=\"translate(%d %d)\">\n", svg.Margin+j*(panelWidth+panelGap), top)
			p.draw(&body)
			fmt.Fprintln(&body, "</g>")
			tallest = max(tallest, p.height())
		}
		top += tallest + panelGap
	}
	return svg.Document{Title: title, Subtitle: origin, Width: width, Height: top, Style: style}.Wrap(body.Bytes())
}

func (p panel) height() int { return titleHeight + len(p.rows)*rowHeight + axisHeight }

// x returns the horizontal position of a value.
func (p panel) x(value float64) float64 {
	return nameWidth + p.axis.Position(value)*(panelWidth-nameWidth-labelWidth)
}

func (p panel) draw(out *bytes.Buffer) {
	svg.Text(out, 0, 16, "title", "start", p.title)
	bottom := titleHeight + len(p.rows)*rowHeight
	for _, tick := range p.axis.Ticks {
		fmt.Fprintf(out, "<path class=\"grid\" d=\"M%.1f %dV%d\"/>\n", p.x(tick), titleHeight, bottom+4)
		svg.Text(out, p.x(tick), bottom+17, "faint", "middle", svg.FormatShort(tick))
	}
	svg.Text(out, p.x(p.axis.To), bottom+33, "faint", "end", p.unit)
	for i, r := range p.rows {
		r.draw(out, titleHeight+i*rowHeight, p.x(r.from), p.x(r.to))
	}
}

func (r row) draw(out *bytes.Buffer, top int, from, to float64) {
	// widthMin keeps even the smallest bar visible.
	const widthMin = 2
	baseline := top + rowHeight/2 + 4
	class := ""
	if r.class == "ours" {
		class = "strong"
	}
	svg.Text(out, nameWidth-8, baseline, class, "end", r.name)
	fmt.Fprintf(out, "<rect class=\"%s\" x=\"%.1f\" y=\"%d\" width=\"%.1f\" height=\"%d\"/>\n", r.class, from, top+(rowHeight-barHeight)/2,
		max(to-from, widthMin), barHeight)
	svg.Text(out, max(to, from+widthMin)+6, baseline, "value "+class, "start", r.label)
}
