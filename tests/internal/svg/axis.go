package svg

import (
	"math"
	"strconv"
)

// Axis maps values to positions between 0 and 1.
type Axis struct {
	From, To      float64
	isLogarithmic bool
	Ticks         []float64
}

// ticksMax limits the number of steps on an axis, so that the labels do not
// overlap.
const ticksMax = 5

// LinearAxis returns an axis from 0 to the first tick at or above highest.
func LinearAxis(highest float64) Axis {
	if highest <= 0 {
		highest = 1
	}
	step := roundUp(highest / ticksMax)
	a := Axis{Ticks: []float64{0}}
	// Multiply instead of adding, so that rounding errors do not accumulate.
	for n := 1.0; a.To < highest; n++ {
		a.To = n * step
		a.Ticks = append(a.Ticks, a.To)
	}
	return a
}

// LogAxis returns a logarithmic axis that covers the values lowest and highest, which must be
// positive. Its ticks are the series 1, 2, 5, 10, 20 and so on, or only the powers of ten if there
// would be too many.
func LogAxis(lowest, highest float64) Axis {
	a := Axis{From: roundDown(lowest), To: roundUp(highest), isLogarithmic: true}
	if a.To <= a.From {
		a.To = roundUp(a.From * 1.5)
	}
	var powersOfTen []float64
	for tick := a.From; tick <= a.To; tick = roundUp(tick * 1.5) {
		a.Ticks = append(a.Ticks, tick)
		if leading, _ := split10(tick); leading == 1 {
			powersOfTen = append(powersOfTen, tick)
		}
	}
	if len(a.Ticks) > ticksMax+1 {
		a.Ticks = powersOfTen
	}
	return a
}

// Position returns where a value is on the axis: 0 for a.From, and 1 for a.To.
func (a Axis) Position(value float64) float64 {
	if a.isLogarithmic {
		return math.Log(value/a.From) / math.Log(a.To/a.From)
	}
	return (value - a.From) / (a.To - a.From)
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

// FormatShort formats a value with three significant digits, such as 53.2k.
func FormatShort(value float64) string {
	unit := ""
	switch {
	case value >= 999_500:
		value, unit = value/1e6, "M"
	case value >= 999.5:
		value, unit = value/1e3, "k"
	}
	return strconv.FormatFloat(value, 'g', 3, 64) + unit
}
