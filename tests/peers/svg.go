package main

import (
	"bytes"
	"fmt"
	"html"
)

// panel is a small chart with horizontal bars above an axis.
type panel struct {
	title string
	unit  string
	axis  axis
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
	margin     = 20
	headHeight = 64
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

// style gives the chart its own background, so that it is legible on any page.
// It also supports dark mode.
const style = `
text { font: 12px system-ui, -apple-system, "Segoe UI", "DejaVu Sans", sans-serif; fill: #1f2328 }
.head { font-size: 17px; font-weight: 600 }
.title { font-size: 13px; font-weight: 600 }
.faint { font-size: 11px; fill: #59636e }
.ground { fill: #ffffff; stroke: #d1d9e0 }
.grid { stroke: #d1d9e0 }
.ours { fill: #0969da }
.theirs { fill: #8c959f }
.caveat { fill: none; stroke: #8c959f; stroke-dasharray: 3 2 }
.strong { font-weight: 600 }
.value { stroke: #ffffff; stroke-width: 3px; paint-order: stroke }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .faint { fill: #9198a1 }
  .ground { fill: #0d1117; stroke: #3d444d }
  .grid { stroke: #3d444d }
  .value { stroke: #0d1117 }
  .ours { fill: #4493f8 }
  .theirs { fill: #7d8590 }
  .caveat { stroke: #7d8590 }
}
`

// draw returns an SVG file with the panels in up to two columns. origin is the line below the title.
func draw(title, origin string, panels []panel) []byte {
	cols := min(columns, len(panels))
	width := 2*margin + cols*panelWidth + (cols-1)*panelGap
	var body bytes.Buffer
	top := headHeight
	for i := 0; i < len(panels); i += cols {
		tallest := 0
		for j, p := range panels[i:min(i+cols, len(panels))] {
			fmt.Fprintf(&body, "<g transform=\"translate(%d %d)\">\n", margin+j*(panelWidth+panelGap), top)
			p.draw(&body)
			fmt.Fprintln(&body, "</g>")
			tallest = max(tallest, p.height())
		}
		top += tallest + panelGap
	}
	var out bytes.Buffer
	fmt.Fprintf(&out, "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"%d\" height=\"%d\" viewBox=\"0 0 %d %d\" role=\"img\">\n", width, top, width, top)
	fmt.Fprintf(&out, "<title>%s</title>\n<style>%s</style>\n", html.EscapeString(title), style)
	fmt.Fprintf(&out, "<rect class=\"ground\" x=\"0.5\" y=\"0.5\" width=\"%d\" height=\"%d\" rx=\"6\"/>\n", width-1, top-1)
	writeText(&out, margin, 28, "head", "start", title)
	writeText(&out, margin, 47, "faint", "start", origin)
	body.WriteTo(&out)
	fmt.Fprintln(&out, "</svg>")
	return out.Bytes()
}

func (p panel) height() int { return titleHeight + len(p.rows)*rowHeight + axisHeight }

// x returns the horizontal position of a value.
func (p panel) x(value float64) float64 {
	return nameWidth + p.axis.position(value)*(panelWidth-nameWidth-labelWidth)
}

func (p panel) draw(out *bytes.Buffer) {
	writeText(out, 0, 16, "title", "start", p.title)
	bottom := titleHeight + len(p.rows)*rowHeight
	for _, tick := range p.axis.ticks {
		fmt.Fprintf(out, "<path class=\"grid\" d=\"M%.1f %dV%d\"/>\n", p.x(tick), titleHeight, bottom+4)
		writeText(out, p.x(tick), bottom+17, "faint", "middle", formatShort(tick))
	}
	writeText(out, p.x(p.axis.to), bottom+33, "faint", "end", p.unit)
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
	writeText(out, nameWidth-8, baseline, class, "end", r.name)
	fmt.Fprintf(out, "<rect class=\"%s\" x=\"%.1f\" y=\"%d\" width=\"%.1f\" height=\"%d\"/>\n", r.class, from, top+(rowHeight-barHeight)/2,
		max(to-from, widthMin), barHeight)
	writeText(out, max(to, from+widthMin)+6, baseline, "value "+class, "start", r.label)
}

// writeText writes a line of text. anchor says which part of it is at x.
func writeText[T int | float64](out *bytes.Buffer, x T, y int, class, anchor, line string) {
	fmt.Fprintf(out, "<text class=\"%s\" x=\"%.1f\" y=\"%d\" text-anchor=\"%s\">%s</text>\n", class, float64(x), y, anchor, html.EscapeString(line))
}
