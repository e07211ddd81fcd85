package main

import (
	"bytes"
	"encoding/xml"
	"io"
	"testing"
)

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
