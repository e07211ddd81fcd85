package syntax

import (
	"bytes"
	"errors"
	"math"
	"strconv"
	"strings"
)

// ParseInt parses a decimal int64. Like Redis, it accepts no spaces, no plus sign, no leading
// zeros and no "-0".
func ParseInt(b []byte) (int64, bool) {
	negative := len(b) > 0 && b[0] == '-'
	digits := b
	if negative {
		digits = b[1:]
	}
	if len(digits) == 0 || len(digits) > 19 {
		return 0, false
	}
	if digits[0] == '0' {
		return 0, len(b) == 1
	}
	// A uint64 can hold any number of 19 digits.
	var n uint64
	for _, d := range digits {
		if d < '0' || d > '9' {
			return 0, false
		}
		n = n*10 + uint64(d-'0')
	}
	if negative {
		return -int64(n), n <= 1<<63
	}
	return int64(n), n < 1<<63
}

// ParseFloat parses a number as Redis does, with C's strtod. It accepts hexadecimal numbers and infinities. It rejects
// spaces, NaN, and numbers outside the range of a double.
func ParseFloat(b []byte) (float64, bool) {
	f, inRange, ok := strtod(string(b))
	return f, ok && inRange
}

// ParseLoosely is like ParseFloat, but skips leading spaces, stops at a zero byte, and parses an empty string as 0. It
// accepts a number that overflows or underflows, and then returns false in inRange.
func ParseLoosely(b []byte) (f float64, inRange, ok bool) {
	b, _, _ = bytes.Cut(b, []byte{0})
	if len(b) == 0 {
		return 0, true, true
	}
	return strtod(strings.TrimLeft(string(b), " \t\n\v\f\r"))
}

// FloatBytesMax is the length of the longest number that Redis parses.
const FloatBytesMax = 5 << 10

// strtod parses all of s like C's strtod, but rejects NaN. inRange is false if the number overflowed to
// infinity or underflowed to 0.
func strtod(s string) (f float64, inRange, ok bool) {
	if len(s) > FloatBytesMax || strings.Contains(s, "_") {
		return 0, false, false
	}
	digits, _, _ := strings.Cut(strings.ToLower(s), "e")
	if hex := strings.TrimLeft(strings.ToLower(s), "+-"); strings.HasPrefix(hex, "0x") {
		var hasExponent bool
		digits, _, hasExponent = strings.Cut(hex[2:], "p")
		if !hasExponent {
			// Go requires an exponent in hexadecimal floats.
			s += "p0"
		}
	}
	f, err := strconv.ParseFloat(s, 64)
	isMalformed := err != nil && !errors.Is(err, strconv.ErrRange)
	if isMalformed || math.IsNaN(f) {
		return 0, false, false
	}
	underflowed := f == 0 && strings.ContainsAny(digits, "123456789abcdef")
	return f, err == nil && !underflowed, true
}
