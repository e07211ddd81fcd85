package script

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// directive is a conversion specification of string.format, such as %-5.2f.
type directive struct {
	flags string
	width int
	// precision is -1 if none was given.
	precision int
	verb      byte
}

func stringFormat(c call) int {
	format := c.text(1)
	var b []byte
	arg := 1
	for i := 0; i < len(format); i++ {
		if format[i] != '%' {
			b = append(b, format[i])
			continue
		}
		i++
		if i < len(format) && format[i] == '%' {
			b = append(b, '%')
			continue
		}
		var d directive
		d, i = parseDirective(c, format, i)
		arg++
		if arg > c.GetTop() {
			c.failArg(arg, "no value")
		}
		b = d.append(b, c, arg)
		c.checkLength(len(b))
		c.chargeSteps(1)
	}
	return c.resultString(string(b))
}

// parseDirective parses the directive at format[i], just after its "%". It also returns the index of the verb.
func parseDirective(c call, format string, i int) (directive, int) {
	d := directive{precision: -1}
	flagsStart := i
	for i < len(format) && strings.IndexByte("-+ #0", format[i]) >= 0 {
		i++
	}
	d.flags = format[flagsStart:i]
	if len(d.flags) > 5 {
		c.fail("invalid format (repeated flags)")
	}
	parseDigits := func() (n int) {
		for begin := i; i < len(format) && format[i] >= '0' && format[i] <= '9'; i++ {
			if i-begin == 2 {
				c.fail("invalid format (width or precision too long)")
			}
			n = 10*n + int(format[i]-'0')
		}
		return n
	}
	d.width = parseDigits()
	if i < len(format) && format[i] == '.' {
		i++
		d.precision = parseDigits()
	}
	if i < len(format) {
		d.verb = format[i]
	}
	return d, i
}

// append appends an argument as the directive says.
func (d directive) append(b []byte, c call, arg int) []byte {
	switch d.verb {
	case 'c':
		return d.pad(b, string([]byte{byte(c.integer(arg))}))
	case 'd', 'i':
		return fmt.Appendf(b, d.goFormat('d'), toInt(c.number(arg)))
	case 'u':
		return fmt.Appendf(b, d.goFormat('d'), toUint(c.number(arg)))
	case 'o', 'x', 'X':
		return fmt.Appendf(b, d.goFormat(d.verb), toUint(c.number(arg)))
	case 'e', 'E', 'f', 'g', 'G':
		return d.appendFloat(b, c.number(arg))
	case 'q':
		return appendQuoted(b, c.text(arg))
	case 's':
		s := c.text(arg)
		c.checkLength(len(b) + len(s))
		if d.precision >= 0 {
			s = s[:min(d.precision, len(s))]
		}
		return d.pad(b, s)
	}
	verb := ""
	if d.verb != 0 {
		verb = string([]byte{d.verb})
	}
	c.fail("invalid option '%" + verb + "' to 'format'")
	return b
}

// goFormat returns the equivalent directive for package fmt. It is valid only for numbers.
func (d directive) goFormat(verb byte) string {
	f := "%" + d.flags
	if d.width > 0 {
		f += strconv.Itoa(d.width)
	}
	if d.precision >= 0 {
		f += "." + strconv.Itoa(d.precision)
	}
	return f + string([]byte{verb})
}

func (d directive) appendFloat(b []byte, n float64) []byte {
	if math.IsInf(n, 0) || math.IsNaN(n) {
		s := string(appendG(nil, n, 1))
		if d.verb < 'a' {
			s = strings.ToUpper(s)
		}
		if strings.Contains(d.flags, "+") && s[0] != '-' {
			s = "+" + s
		}
		return d.pad(b, s)
	}
	if d.precision < 0 {
		d.precision = 6
	}
	return fmt.Appendf(b, d.goFormat(d.verb), n)
}

// pad appends s, padded with spaces to the directive's width.
func (d directive) pad(b []byte, s string) []byte {
	padding := strings.Repeat(" ", max(d.width-len(s), 0))
	if strings.Contains(d.flags, "-") {
		return append(append(b, s...), padding...)
	}
	return append(append(b, padding...), s...)
}

// toUint converts like C on a 64-bit machine. Negative numbers wrap around.
func toUint(n float64) uint64 {
	if n >= 1<<63 && n < 1<<64 {
		return uint64(n)
	}
	return uint64(toInt(n))
}

// appendQuoted appends s as a Lua string literal.
func appendQuoted(b []byte, s string) []byte {
	b = append(b, '"')
	for i := range len(s) {
		switch s[i] {
		case '"', '\\', '\n':
			b = append(b, '\\', s[i])
		case '\r':
			b = append(b, `\r`...)
		case 0:
			b = append(b, `\000`...)
		default:
			b = append(b, s[i])
		}
	}
	return append(b, '"')
}

// appendG formats like C's %g with a precision.
func appendG(b []byte, n float64, precision int) []byte {
	switch {
	case math.IsNaN(n) && math.Signbit(n):
		return append(b, "-nan"...)
	case math.IsNaN(n):
		return append(b, "nan"...)
	case math.IsInf(n, 1):
		return append(b, "inf"...)
	case math.IsInf(n, -1):
		return append(b, "-inf"...)
	}
	return strconv.AppendFloat(b, n, 'g', precision, 64)
}

// formatNumber formats like Lua: %.14g.
func formatNumber(n float64) string {
	if i := int64(n); float64(i) == n && i > -1e14 && i < 1e14 && (i != 0 || !math.Signbit(n)) {
		return strconv.FormatInt(i, 10)
	}
	return string(appendG(nil, n, 14))
}
