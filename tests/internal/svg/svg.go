// Package svg has the common parts of the manual's charts: the frame, the fonts and colours, the axes, and
// the layout of a run on a time line.
package svg

import (
	"bytes"
	"fmt"
	"html"
)

// These sizes are in pixels.
const (
	// Margin is the space at the left and right edges of a chart.
	Margin = 20
	// HeadHeight is the space for the title and the subtitle.
	HeadHeight = 64
)

// commonStyle gives a chart its own background, so that it is legible on any page. It also supports dark mode.
const commonStyle = `
text { font: 12px system-ui, -apple-system, "Segoe UI", "DejaVu Sans", sans-serif; fill: #1f2328 }
.head { font-size: 17px; font-weight: 600 }
.title { font-size: 13px; font-weight: 600 }
.faint { font-size: 11px; fill: #59636e }
.ground { fill: #ffffff; stroke: #d1d9e0 }
.grid { stroke: #d1d9e0 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .faint { fill: #9198a1 }
  .ground { fill: #0d1117; stroke: #3d444d }
  .grid { stroke: #3d444d }
}`

// Document describes the frame of a chart.
type Document struct {
	Title, Subtitle string
	Width, Height   int
	// Style is CSS for the chart's own classes. All charts have the classes title, faint and grid.
	Style string
}

// Wrap returns an SVG file with the given elements inside the frame.
func (d Document) Wrap(elements []byte) []byte {
	var out bytes.Buffer
	fmt.Fprintf(&out, "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"%d\" height=\"%d\" viewBox=\"0 0 %d %d\" role=\"img\">\n", d.Width, d.Height, d.Width, d.Height)
	fmt.Fprintf(&out, "<title>%s</title>\n<style>%s%s</style>\n", html.EscapeString(d.Title), commonStyle, d.Style)
	fmt.Fprintf(&out, "<rect class=\"ground\" x=\"0.5\" y=\"0.5\" width=\"%d\" height=\"%d\" rx=\"6\"/>\n", d.Width-1, d.Height-1)
	Text(&out, Margin, 28, "head", "start", d.Title)
	Text(&out, Margin, 47, "faint", "start", d.Subtitle)
	out.Write(elements)
	fmt.Fprintln(&out, "</svg>")
	return out.Bytes()
}

// Text writes a line of text. anchor says which part of it is at x: its start, middle or end.
func Text[T int | float64](out *bytes.Buffer, x T, y int, class, anchor, line string) {
	fmt.Fprintf(out, "<text class=\"%s\" x=\"%.1f\" y=\"%d\" text-anchor=\"%s\">%s</text>\n", class, float64(x), y, anchor, html.EscapeString(line))
}
