package script

import (
	"math"
	"math/bits"

	lua "github.com/yuin/gopher-lua"
)

// bitLibrary implements bitwise operations on 32-bit integers.
var bitLibrary = library{
	"tobit": func(c call) int { return c.resultBits(c.bitArg(1)) },
	"bnot":  func(c call) int { return c.resultBits(^c.bitArg(1)) },
	"bswap": func(c call) int { return c.resultBits(bits.ReverseBytes32(c.bitArg(1))) },
	"band":  bitFold(func(a, b uint32) uint32 { return a & b }),
	"bor":   bitFold(func(a, b uint32) uint32 { return a | b }),
	"bxor":  bitFold(func(a, b uint32) uint32 { return a ^ b }),

	"lshift":  bitShift(func(a uint32, n int) uint32 { return a << n }),
	"rshift":  bitShift(func(a uint32, n int) uint32 { return a >> n }),
	"arshift": bitShift(func(a uint32, n int) uint32 { return uint32(int32(a) >> n) }),
	"rol":     bitShift(bits.RotateLeft32),
	"ror":     bitShift(func(a uint32, n int) uint32 { return bits.RotateLeft32(a, -n) }),
	"tohex":   bitToHex,
}

// bitArg rounds argument i to an integer, and returns its low 32 bits. Adding 2^52 + 2^51 moves these bits to the low
// end of the float's mantissa.
func (c call) bitArg(i int) uint32 { return uint32(math.Float64bits(c.number(i) + (1<<52 + 1<<51))) }

func (c call) resultBits(b uint32) int {
	return c.results(lua.LNumber(int32(b)))
}

func bitFold(op func(a, b uint32) uint32) function {
	return func(c call) int {
		b := c.bitArg(1)
		for i := c.GetTop(); i > 1; i-- {
			b = op(b, c.bitArg(i))
		}
		return c.resultBits(b)
	}
}

func bitShift(op func(a uint32, n int) uint32) function {
	return func(c call) int { return c.resultBits(op(c.bitArg(1), int(c.bitArg(2)&31))) }
}

func bitToHex(c call) int {
	b := c.bitArg(1)
	n := int32(8)
	digits := "0123456789abcdef"
	if c.GetTop() > 1 {
		n = int32(c.bitArg(2))
	}
	if n < 0 {
		n = -n
		digits = "0123456789ABCDEF"
	}
	if n > 8 || n < 0 {
		n = 8
	}
	text := make([]byte, n)
	for i := n - 1; i >= 0; i-- {
		text[i] = digits[b&15]
		b >>= 4
	}
	return c.resultString(string(text))
}
