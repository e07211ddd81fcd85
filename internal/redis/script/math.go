package script

import (
	"math"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/libm"
)

func (in *interpreter) openMath() {
	t := in.open("math", mathLibrary)
	t.RawSetString("pi", lua.LNumber(math.Pi))
	t.RawSetString("huge", lua.LNumber(math.Inf(1)))
}

var mathLibrary = library{
	"abs": math1(math.Abs), "acos": math1(math.Acos), "asin": math1(math.Asin), "atan": math1(math.Atan),
	"atan2": math2(math.Atan2), "ceil": math1(math.Ceil), "cos": math1(math.Cos), "cosh": math1(math.Cosh),
	"deg": math1(func(n float64) float64 { return n / (math.Pi / 180) }), "exp": math1(libm.Exp), "floor": math1(math.Floor),
	"fmod": math2(math.Mod), "frexp": mathFrexp, "ldexp": mathLdexp, "log": math1(libm.Log), "log10": math1(libm.Log10),
	"max": mathExtreme(func(a, b float64) bool { return a > b }), "min": mathExtreme(func(a, b float64) bool { return a < b }),
	"mod": math2(math.Mod), "modf": mathModf, "pow": math2(libm.Pow),
	"rad":    math1(func(n float64) float64 { return n * (math.Pi / 180) }),
	"random": mathRandom, "randomseed": mathRandomSeed, "sin": math1(math.Sin), "sinh": math1(math.Sinh),
	"sqrt": math1(math.Sqrt), "tan": math1(math.Tan), "tanh": math1(math.Tanh),
}

func math1(f func(float64) float64) function {
	return func(c call) int {
		return c.results(lua.LNumber(f(c.number(1))))
	}
}

func math2(f func(a, b float64) float64) function {
	return func(c call) int {
		return c.results(lua.LNumber(f(c.number(1), c.number(2))))
	}
}

func mathExtreme(isBetter func(a, b float64) bool) function {
	return func(c call) int {
		best := c.number(1)
		for i := 2; i <= c.GetTop(); i++ {
			if n := c.number(i); isBetter(n, best) {
				best = n
			}
		}
		return c.results(lua.LNumber(best))
	}
}

func mathFrexp(c call) int {
	fraction, exponent := math.Frexp(c.number(1))
	c.Push(lua.LNumber(fraction))
	c.resultInt(exponent)
	return 2
}

func mathLdexp(c call) int {
	return c.results(lua.LNumber(math.Ldexp(c.number(1), int(int32(c.integer(2))))))
}

func mathModf(c call) int {
	n := c.number(1)
	integer, fraction := math.Modf(n)
	if math.IsInf(n, 0) {
		integer, fraction = n, 0
	}
	return c.results(lua.LNumber(integer), lua.LNumber(fraction))
}

// random48 is the random number generator of Redis' scripts, drand48. The same seed gives the same numbers.
type random48 struct{ state uint64 }

func (r *random48) seed(n uint32) { r.state = uint64(n)<<16 | 0x330e }

// next returns a number in [0, 1).
func (r *random48) next() float64 {
	r.state = (r.state*0x5deece66d + 0xb) & (1<<48 - 1)
	return float64(int32(r.state>>17)%math.MaxInt32) / math.MaxInt32
}

func mathRandom(c call) int {
	n := c.in.random.next()
	from, to := 1, 0
	switch c.GetTop() {
	case 0:
		return c.results(lua.LNumber(n))
	case 1:
		to = c.integer(1)
	case 2:
		from, to = c.integer(1), c.integer(2)
	default:
		c.fail("wrong number of arguments")
	}
	if from > to {
		c.failArg(c.GetTop(), "interval is empty")
	}
	return c.results(lua.LNumber(math.Floor(n*float64(to-from+1)) + float64(from)))
}

func mathRandomSeed(c call) int {
	c.in.random.seed(uint32(c.integer(1)))
	return 0
}
