package main

import (
	"math"
	"strconv"
)

// axis maps values to positions between 0 and 1.
type axis struct {
	from, to      float64
	isLogarithmic bool
	ticks         []float64
}

// ticksMax limits the number of steps on an axis, so that the labels do not
// overlap.
const ticksMax = 5

// linearAxis returns an axis from 0 to the first tick at or above highest.
func linearAxis(highest float64) axis {
	if highest <= 0 {
		highest = 1
	}
	step := roundUp(highest / ticksMax)
	a := axis{ticks: []float64{0}}
	// Multiply instead of adding, so that rounding errors do not accumulate.
	for n := 1.0; a.to < highest; n++ {
		a.to = n * step
		a.ticks = append(a.ticks, a.to)
	}
	return a
}

// logAxis returns a logarithmic axis that covers the values lowest and highest, which must be
// positive. Its ticks are the series 1, 2, 5, 10, 20 and so on, or only the powers of ten if there
// would be too many.
func logAxis(lowest, highest float64) axis {
	a := axis{from: roundDown(lowest), to: roundUp(highest), isLogarithmic: true}
	if a.to <= a.from {
		a.to = roundUp(a.from * 1.5)
	}
	var powersOfTen []float64
	for tick := a.from; tick <= a.to; tick = roundUp(tick * 1.5) {
		a.ticks = append(a.ticks, tick)
		if leading, _ := split10(tick); leading == 1 {
			powersOfTen = append(powersOfTen, tick)
		}
	}
	if len(a.ticks) > ticksMax+1 {
		a.ticks = powersOfTen
	}
	return a
}

// position returns where a value is on the axis: 0 for a.from, and 1 for a.to.
func (a axis) position(value float64) float64 {
	if a.isLogarithmic {
		return math.Log(value/a.from) / math.Log(a.to/a.from)
	}
	return (value - a.from) / (a.to - a.from)
}

// split10 splits a value into leading * power, where leading is in [1, 10) and
// power is a power of ten.
func split10(value float64) (leading, power float64) {
	exponent := math.Floor(math.Log10(value) + 1e-9)
	power = math.Pow(10, exponent)
	return value / power, power
}

// roundUp rounds up to a number in the series 1, 2, 5, 10, 20 and so on. It
// ignores tiny rounding errors.
func roundUp(value float64) float64 {
	leading, power := split10(value)
	for _, step := range []float64{1, 2, 5} {
		if leading <= step*(1+1e-9) {
			return step * power
		}
	}
	return 10 * power
}

// roundDown is like roundUp, but rounds down.
func roundDown(value float64) float64 {
	leading, power := split10(value)
	for _, step := range []float64{5, 2} {
		if leading >= step*(1-1e-9) {
			return step * power
		}
	}
	return power
}

// formatShort formats a value with three significant digits, such as 53.2k.
func formatShort(value float64) string {
	unit := ""
	switch {
	case value >= 999_500:
		value, unit = value/1e6, "M"
	case value >= 999.5:
		value, unit = value/1e3, "k"
	}
	return strconv.FormatFloat(value, 'g', 3, 64) + unit
}
