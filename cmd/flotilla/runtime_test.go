package main

import "testing"

func TestCoresAreParsed(t *testing.T) {
	// want is in thousandths of a core. Zero means that the text is refused.
	for text, want := range map[string]int{"4": 4000, "0.5": 500, "1500m": 1500, "0": 0, "-1": 0, "NaN": 0, "1e30": 0, "m": 0, "all": 0} {
		if got, err := parseCores(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%s: %d, %v; want %d", text, got, err, want)
		}
	}
}
