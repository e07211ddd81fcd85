package main

import (
	"bytes"
	"encoding/xml"
	"io"
	"math"
	"slices"
	"testing"
)

func TestAxes(t *testing.T) {
	for _, test := range []struct {
		axis  axis
		ticks []float64
	}{
		{linearAxis(43_000), []float64{0, 10_000, 20_000, 30_000, 40_000, 50_000}},
		{linearAxis(50), []float64{0, 10, 20, 30, 40, 50}},
		{linearAxis(0.7), []float64{0, 0.2, 0.4, 0.6, 0.8}},
		{linearAxis(0), []float64{0, 0.2, 0.4, 0.6, 0.8, 1}},
		{logAxis(0.6, 18), []float64{0.5, 1, 2, 5, 10, 20}},
		{logAxis(0.15, 900), []float64{0.1, 1, 10, 100, 1000}},
		{logAxis(10, 10), []float64{10, 20}},
	} {
		ok := slices.EqualFunc(test.axis.ticks, test.ticks, func(a, b float64) bool { return math.Abs(a-b) < 1e-9*max(a, 1) })
		if !ok {
			t.Errorf("ticks %v, want %v", test.axis.ticks, test.ticks)
		}
		if a := test.axis; a.position(a.from) != 0 || a.position(a.to) != 1 {
			t.Errorf("the positions of axis %+v go from %v to %v, want 0 to 1", a, a.position(a.from), a.position(a.to))
		}
	}
	if position := logAxis(1, 100).position(10); math.Abs(position-0.5) > 1e-9 {
		t.Errorf("on an axis from 1 to 100, 10 is at position %v, want 0.5", position)
	}
}

func TestShortNumbers(t *testing.T) {
	for value, want := range map[float64]string{0: "0", 0.1734: "0.173", 7.2: "7.2", 100: "100", 999.7: "1k", 53_190: "53.2k", 999_900: "1M", 2.5e6: "2.5M"} {
		if got := formatShort(value); got != want {
			t.Errorf("%v is %q, want %q", value, got, want)
		}
	}
}

// TestChartsAreWellFormed draws charts with text that must be escaped in XML.
func TestChartsAreWellFormed(t *testing.T) {
	r := sample()
	for _, c := range charts {
		panels := c.panels(r)
		if wantPanel := c.file == "throughput.svg" || c.file == "latency.svg"; wantPanel != (len(panels) == 1) {
			t.Errorf("%s has %d panels; want one: %t", c.file, len(panels), wantPanel)
		}
		if len(panels) == 0 {
			continue
		}
		rectangles := 0
		decoder := xml.NewDecoder(bytes.NewReader(draw(c.title, r.origin(), panels)))
		for {
			token, err := decoder.Token()
			if err == io.EOF {
				break
			}
			if err != nil {
				t.Fatalf("%s: %v", c.file, err)
			}
			if e, ok := token.(xml.StartElement); ok && e.Name.Local == "rect" {
				rectangles++
			}
		}
		if rectangles != 1+2 {
			t.Errorf("%s: %d rectangles, want the background and two bars", c.file, rectangles)
		}
	}
}
