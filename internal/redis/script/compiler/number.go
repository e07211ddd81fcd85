package compiler

import (
	"errors"
	"math"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/libm"
)

// ParseNumber converts a text to a number as Lua does: decimal or hexadecimal, with white space around it, and up to the
// first zero byte.
func ParseNumber(text string) (n float64, ok bool) {
	text, _, _ = strings.Cut(text, "\x00")
	text = strings.Trim(text, " \t\n\v\f\r")
	if strings.Contains(text, "_") {
		return 0, false
	}
	digits := strings.TrimLeft(text, "+-")
	if len(digits) > 1 && digits[0] == '0' && digits[1]|0x20 == 'x' && !strings.ContainsAny(digits, "pP") {
		// Go requires an exponent in hexadecimal floats.
		text += "p0"
	}
	n, err := strconv.ParseFloat(text, 64)
	return n, err == nil || errors.Is(err, strconv.ErrRange)
}

// arithmeticOpcode returns the opcode of a binary arithmetic operator.
func arithmeticOpcode(operator string) int { return lua.OP_ADD + strings.Index("+-*/%^", operator) }

// Calculate applies an opcode from OP_ADD to OP_UNM. The last one ignores b.
func Calculate(opcode int, a, b float64) float64 {
	switch opcode {
	case lua.OP_ADD:
		return a + b
	case lua.OP_SUB:
		return a - b
	case lua.OP_MUL:
		return a * b
	case lua.OP_DIV:
		return a / b
	case lua.OP_MOD:
		// The conversion rounds the product, which Go might otherwise fuse with the subtraction.
		return a - float64(math.Floor(a/b)*b)
	case lua.OP_POW:
		return libm.Pow(a, b)
	}
	return -a
}
