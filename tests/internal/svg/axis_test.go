package svg

import (
	"math"
	"slices"
	"testing"
)

func TestAxes(t *testing.T) {
	for _, test := range []struct {
		axis  Axis
		ticks []float64
	}{
		{LinearAxis(43_000), []float64{0, 10_000, 20_000, 30_000, 40_000, 50_000}},
		{LinearAxis(50), []float64{0, 10, 20, 30, 40, 50}},
		{LinearAxis(0.7), []float64{0, 0.2, 0.4, 0.6, 0.8}},
		{LinearAxis(0), []float64{0, 0.2, 0.4, 0.6, 0.8, 1}},
		{LogAxis(0.6, 18), []float64{0.5, 1, 2, 5, 10, 20}},
		{LogAxis(0.15, 900), []float64{0.1, 1, 10, 100, 1000}},
		{LogAxis(10, 10), []float64{10, 20}},
	} {
		ok := slices.EqualFunc(test.axis.Ticks, test.ticks, func(a, b float64) bool { return math.Abs(a-b) < 1e-9*max(a, 1) })
		if !ok {
			t.Errorf("ticks %v, want %v", test.axis.Ticks, test.ticks)
		}
		if a := test.axis; a.Position(a.From) != 0 || a.Position(a.To) != 1 {
			t.Errorf("the positions of axis %+v go from %v to %v, want 0 to 1", a, a.Position(a.From), a.Position(a.To))
		}
	}
	if position := LogAxis(1, 100).Position(10); math.Abs(position-0.5) > 1e-9 {
		t.Errorf("on an axis from 1 to 100, 10 is at position %v, want 0.5", position)
	}
}

func TestShortNumbers(t *testing.T) {
	for value, want := range map[float64]string{0: "0", 0.1734: "0.173", 7.2: "7.2", 100: "100", 999.7: "1k", 53_190: "53.2k", 999_900: "1M", 2.5e6: "2.5M"} {
		if got := FormatShort(value); got != want {
			t.Errorf("%v is %q, want %q", value, got, want)
		}
	}
}
