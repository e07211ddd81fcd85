package svg

import (
	"encoding/xml"
	"strings"
	"testing"
	"time"
)

func TestTimeline(t *testing.T) {
	// The plot begins at 50, and each second has 100 pixels.
	chart := NewTimeline(4, 50, 480)
	values := []float64{10, 20, -1, 900}
	value := func(second int) float64 { return values[second] }
	panel := chart.AddPanel("a < b", LinearAxis(50), 100)
	panel.Area("area", value)
	panel.Line("line", value)
	panel.Shade("shade", []Event{{Span: Span{At: time.Second, Length: 2 * time.Second}}})
	chart.AddLane("lane", "bar", []Span{{At: 0, Label: strings.Repeat("long", 10)}, {At: time.Second, Label: "last"}})
	chart.AddTimeAxis(time.Second, "seconds")
	file := string(chart.Wrap(Document{Title: "title"}))

	if err := xml.Unmarshal([]byte(file), new(struct{})); err != nil {
		t.Errorf("the file is not XML: %v", err)
	}
	for what, want := range map[string]string{
		"the size":                       `width="480" height="260"`,
		"an area within the axis":        `translate(50 194) scale(100.00000 -1)" d="M0 0H0V20H1V40H2V0H3V100H4V0z"`,
		"a line with a gap":              `d="M100.0 174L200.0 154M400.0 94"`,
		"an event across the panel":      `class="shade" x="150.0" y="94" width="200.0" height="100"`,
		"a label that has room":          `>last<`,
		"the last tick of the time axis": `x="450.0" y="233" text-anchor="middle">4<`,
	} {
		if !strings.Contains(file, want) {
			t.Errorf("the file lacks %s, %s:\n%s", what, want, file)
		}
	}
	if strings.Contains(file, "longlong") {
		t.Errorf("the file has a label that a bar covers:\n%s", file)
	}
}
