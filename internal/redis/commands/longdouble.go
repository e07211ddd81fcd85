package commands

import (
	"bytes"
	"math/big"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// In Redis, INCRBYFLOAT and HINCRBYFLOAT use C's long double. On x86 it has 64 bits of precision, so 0.1 + 0.2 prints
// as 0.3. A big.Float with that precision gives the same digits.
const (
	longDoubleBits        = 64
	longDoubleExponentMax = 16384
	longDoubleExponentMin = -16445
)

// parseLongDouble parses a number as Redis does with C's strtold. It may be infinite.
func parseLongDouble(b []byte) (*big.Float, bool) {
	if len(b) == 0 || len(b) >= syntax.FloatBytesMax {
		return nil, false
	}
	s := strings.ToLower(string(b))
	sign, digits := "", s
	if s[0] == '+' || s[0] == '-' {
		sign, digits = s[:1], s[1:]
	}
	base := 10
	switch {
	case digits == "inf" || digits == "infinity":
		return new(big.Float).SetInf(sign == "-"), true
	case strings.HasPrefix(digits, "0x"):
		base = 16
		digits = digits[2:]
	case strings.Contains(digits, "p"):
		// Unlike strtold, big.ParseFloat would accept a binary exponent in a decimal number.
		return nil, false
	}
	if digits == "" || digits[0] == '+' || digits[0] == '-' || digits[0] == 'i' {
		return nil, false
	}
	f, _, err := big.ParseFloat(sign+digits, base, longDoubleBits, big.ToNearestEven)
	if err != nil || f.IsInf() {
		return nil, false
	}
	if f.Sign() != 0 && (f.MantExp(nil) > longDoubleExponentMax || f.MantExp(nil) < longDoubleExponentMin) {
		return nil, false
	}
	return f, true
}

// toLongDouble parses a number. If b is invalid, it fails the call with errorReply and returns 0.
func (c *Call) toLongDouble(b []byte, errorReply string) *big.Float {
	f, ok := parseLongDouble(b)
	if !ok {
		c.fail(errorReply)
		return new(big.Float)
	}
	return f
}

// sumLongDoubles returns a+b, formatted with at most 17 decimal places. If the sum is not finite, the call fails.
func (c *Call) sumLongDoubles(a, b *big.Float) []byte {
	f := new(big.Float).SetPrec(longDoubleBits)
	if a.IsInf() || b.IsInf() || f.Add(a, b).MantExp(nil) > longDoubleExponentMax {
		c.fail("ERR increment would produce NaN or Infinity")
		return nil
	}
	sum := bytes.TrimRight(f.Append(nil, 'f', 17), "0")
	sum = bytes.TrimSuffix(sum, []byte("."))
	if string(sum) == "-0" {
		return []byte("0")
	}
	return sum
}
