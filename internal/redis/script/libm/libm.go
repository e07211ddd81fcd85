// Package libm has powers and logarithms that are as exact as those of the C library which Redis uses.
//
// Go's own can be off by several units in the last place, and scripts notice that: math.Log10(1000) is below 3, and
// math.Pow(1.05, 30) has other digits than Redis stores. These functions calculate with about 100 bits, and then round. So they
// differ from C only in the rare cases in which that misses the nearest number.
package libm

import "math"

// Pow returns x to the power of y.
func Pow(x, y float64) float64 {
	rough := math.Pow(x, y)
	isExactInteger := y >= 0 && y == math.Trunc(y) && x == math.Trunc(x) && math.Abs(rough) < 1<<53
	switch {
	case math.IsNaN(rough):
		// C returns the operand that is NaN, or else the NaN of an invalid division. A script can see its sign.
		return (x - x) / (y - y)
	case isExactInteger, y == 2, y == 0.5, y == -1, !isOrdinary(rough), !isOrdinary(x), math.Abs(x) == 1:
		return rough
	}
	return math.Copysign(exp(log(math.Abs(x)).mul(wide{hi: y})).hi, rough)
}

// Exp returns e to the power of x.
func Exp(x float64) float64 {
	if rough := math.Exp(x); !isOrdinary(rough) {
		return rough
	}
	return exp(wide{hi: x}).hi
}

// Log returns the natural logarithm of x.
func Log(x float64) float64 {
	if x < 0 || !isOrdinary(x) {
		return math.Log(x)
	}
	return log(x).hi
}

// Log10 returns the decimal logarithm of x.
func Log10(x float64) float64 {
	if x < 0 || !isOrdinary(x) {
		return math.Log10(x)
	}
	return log(x).mul(wide{math.Log10E, math.Log10E - log10EHigh}).hi
}

// These are the constants of package math, rounded to a float64. Go subtracts constants exactly.
const (
	ln2High    = 0x1.62e42fefa39efp-1
	log10EHigh = 0x1.bcb7b1526e50ep-2
)

// isOrdinary reports whether x is finite, and far enough from zero to have its full precision.
func isOrdinary(x float64) bool { return 0x1p-1021 < math.Abs(x) && !math.IsInf(x, 0) }

// wide is the sum of two numbers, of which hi is that sum rounded to a float64. This is known as double-double arithmetic.
type wide struct{ hi, lo float64 }

// sum adds two numbers without an error.
func sum(a, b float64) wide {
	s := a + b
	fromB := s - a
	return wide{s, (a - (s - fromB)) + (b - fromB)}
}

func (a wide) add(b wide) wide {
	s := sum(a.hi, b.hi)
	return sum(s.hi, s.lo+a.lo+b.lo)
}

func (a wide) mul(b wide) wide {
	// The conversion keeps Go from fusing this product with a later addition.
	p := float64(a.hi * b.hi)
	return sum(p, math.FMA(a.hi, b.hi, -p)+a.hi*b.lo+a.lo*b.hi)
}

func (a wide) div(b float64) wide {
	q := a.hi / b
	return sum(q, (math.FMA(-q, b, a.hi)+a.lo)/b)
}

func (a wide) scale(exponent int) wide {
	return wide{math.Ldexp(a.hi, exponent), math.Ldexp(a.lo, exponent)}
}

// timesLn2 returns the logarithm of 2 to the power of n.
func timesLn2(n int) wide { return wide{math.Ln2, math.Ln2 - ln2High}.mul(wide{hi: float64(n)}) }

func exp(x wide) wide {
	exponent := int(math.Round(x.hi / math.Ln2))
	return expm1(x.add(timesLn2(-exponent))).add(wide{hi: 1}).scale(exponent)
}

// expm1 returns exp(x) - 1 for an x between -1 and 1. It sums the Taylor series for a fraction of x, and then squares.
func expm1(x wide) wide {
	const halvings, terms = 6, 10
	x = x.scale(-halvings)
	var y wide
	for n := terms; n > 0; n-- {
		y = y.add(wide{hi: 1}).mul(x).div(float64(n))
	}
	for range halvings {
		y = y.mul(y.add(wide{hi: 2}))
	}
	return y
}

// log improves Go's logarithm by one step of Newton's method.
func log(x float64) wide {
	// The fraction lies around 1, so that a small logarithm is not the difference of two large numbers.
	fraction, exponent := math.Frexp(x)
	if fraction < math.Sqrt2/2 {
		fraction, exponent = 2*fraction, exponent-1
	}
	rough := math.Log(fraction)
	correction := expm1(wide{hi: -rough}).mul(wide{hi: fraction}).add(sum(fraction, -1))
	return correction.add(wide{hi: rough}).add(timesLn2(exponent))
}
