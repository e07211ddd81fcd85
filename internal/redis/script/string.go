package script

import (
	"bytes"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var stringLibrary = library{
	"byte": stringByte, "char": stringChar, "dump": stringDump, "find": stringFind, "format": stringFormat,
	"gmatch": stringGMatch, "gsub": stringGSub, "len": stringLen, "lower": stringLower,
	"match": stringMatch, "rep": stringRep, "reverse": stringReverse, "sub": stringSub, "upper": stringUpper,
}

// openString adds the string library, which also provides the methods of strings.
func (in *interpreter) openString() {
	l := in.state
	functions, methods := in.open("string", stringLibrary), l.CreateTable(0, 1)
	functions.RawSetString("gfind", functions.RawGetString("gmatch"))
	methods.RawSetString("__index", functions)
	methods.Metatable = in.lockedMeta
	l.SetMetatable(lua.LString(""), methods)
}

// sliceBounds converts an inclusive Lua string range to slice bounds. Lua positions count from 1, or from the end if
// they are negative.
func sliceBounds(from, to, length int) (int, int) {
	if from < 0 {
		from += length + 1
	}
	if to < 0 {
		to += length + 1
	}
	from = max(from, 1) - 1
	to = min(to, length)
	if from >= to {
		return 0, 0
	}
	return from, to
}

func stringSub(c call) int {
	s := c.text(1)
	from, to := sliceBounds(c.integer(2), c.optionalInteger(3, -1), len(s))
	return c.results(lua.LString(s[from:to]))
}

func stringByte(c call) int {
	s := c.text(1)
	first := c.optionalInteger(2, 1)
	from, to := sliceBounds(first, c.optionalInteger(3, first), len(s))
	if to-from > unpackMax {
		c.fail("string slice too long")
	}
	for i := from; i < to; i++ {
		c.Push(lua.LNumber(s[i]))
	}
	return to - from
}

func stringChar(c call) int {
	b := make([]byte, c.GetTop())
	for i := range b {
		n := c.integer(i + 1)
		if n < 0 || n > 255 {
			c.failArg(i+1, "invalid value")
		}
		b[i] = byte(n)
	}
	return c.resultString(string(b))
}

func stringDump(c call) int {
	c.function(1)
	c.fail("unable to dump given function")
	return 0
}

func stringLen(c call) int { return c.resultInt(len(c.text(1))) }

func stringRep(c call) int {
	s := c.text(1)
	n := max(c.integer(2), 0)
	if n > 0 && len(s) > c.in.stringMax()/n {
		c.checkLength(c.in.stringMax() + 1)
	}
	c.chargeBytes(len(s) * n)
	return c.results(lua.LString(strings.Repeat(s, n)))
}

func stringReverse(c call) int {
	s := c.text(1)
	c.chargeBytes(len(s))
	b := make([]byte, len(s))
	for i := range b {
		b[i] = s[len(s)-1-i]
	}
	return c.results(lua.LString(b))
}

func stringLower(c call) int { return c.flipCase('A', 'Z') }
func stringUpper(c call) int { return c.flipCase('a', 'z') }

// flipCase flips the case of the ASCII letters in [from, to]. All other bytes are unchanged.
func (c call) flipCase(from, to byte) int {
	s := c.text(1)
	c.chargeBytes(len(s))
	b := []byte(s)
	for i := range b {
		if b[i] >= from && b[i] <= to {
			b[i] ^= ' '
		}
	}
	return c.results(lua.LString(b))
}

func stringFind(c call) int  { return find(c, true /* withPositions */) }
func stringMatch(c call) int { return find(c, false /* withPositions */) }

// find implements string.find if withPositions is true, and otherwise string.match.
func find(c call, withPositions bool) int {
	s := c.text(1)
	pattern := c.text(2)
	from := c.optionalInteger(3, 1)
	if from < 0 {
		from = max(from+len(s)+1, 1)
	}
	from = min(max(from, 1)-1, len(s))
	if withPositions && (lua.LVAsBool(c.Get(4)) || !strings.ContainsAny(pattern, "^$*+?.([%-")) {
		c.chargeSteps(len(s) / 64)
		if i := strings.Index(s[from:], pattern); i >= 0 {
			c.resultInt(from + i + 1)
			c.resultInt(from + i + len(pattern))
			return 2
		}
		return c.results(lua.LNil)
	}
	m := matcher{call: c, subject: s, pattern: pattern}
	start, end := m.search(from)
	if end < 0 {
		return c.results(lua.LNil)
	}
	if !withPositions {
		return m.pushCaptures(start, end, true /* orWholeMatch */)
	}
	c.resultInt(start + 1)
	c.resultInt(end)
	return 2 + m.pushCaptures(start, end, false /* orWholeMatch */)
}

func stringGMatch(c call) int {
	m := &matcher{subject: c.text(1), pattern: c.text(2)}
	offset := 0
	c.Push(c.in.function("?", func(c call) int {
		m.call = c
		for ; offset <= len(m.subject); offset++ {
			if end := m.matchAt(offset, 0); end >= 0 {
				start := offset
				offset = end
				if end == start {
					// Advance by one byte after an empty match.
					offset++
				}
				return m.pushCaptures(start, end, true /* orWholeMatch */)
			}
		}
		return 0
	}))
	return 1
}

func stringGSub(c call) int {
	s, pattern := c.text(1), c.text(2)
	r := replacement{matcher: matcher{call: c, subject: s, pattern: pattern}, value: c.Get(3)}
	switch r.value.(type) {
	case lua.LString, *lua.LTable, *lua.LFunction:
	case lua.LNumber:
		r.value = lua.LString(c.text(3))
	default:
		c.failArg(3, "string/function/table expected")
	}
	limit := c.optionalInteger(4, len(s)+1)
	isAnchored := strings.HasPrefix(pattern, "^")
	patternStart, offset, n := 0, 0, 0
	if isAnchored {
		patternStart = 1
	}
	for n < limit {
		end := r.matchAt(offset, patternStart)
		if end >= 0 {
			n++
			r.add(offset, end)
		}
		switch {
		case end > offset:
			offset = end
		case offset < len(s):
			r.out.WriteByte(s[offset])
			offset++
		default:
			offset++
		}
		if offset > len(s) || isAnchored {
			break
		}
		c.checkLength(r.out.Len())
	}
	r.out.WriteString(s[min(offset, len(s)):])
	c.checkLength(r.out.Len())
	c.resultString(r.out.String())
	c.resultInt(n)
	return 2
}

// replacement builds the result of string.gsub in out. value is gsub's third argument: a string, a table or a function.
type replacement struct {
	matcher
	value lua.LValue
	out   bytes.Buffer
}

// add appends the replacement of a match.
func (r *replacement) add(start, end int) {
	var v lua.LValue
	switch value := r.value.(type) {
	case lua.LString:
		r.addText(string(value), start, end)
		return
	case *lua.LTable:
		v = r.operators().index(value, unnamed, r.captureValue(0, start, end))
	default:
		r.Push(value)
		n := r.pushCaptures(start, end, true /* orWholeMatch */)
		r.Call(n, 1)
		v = r.Get(-1)
		r.Pop(1)
	}
	switch {
	case !lua.LVAsBool(v):
		// For false or nil, keep the original text.
		r.out.WriteString(r.subject[start:end])
	case isText(v):
		r.out.WriteString(textOf(v))
	default:
		r.fail("invalid replacement value (a " + v.Type().String() + ")")
	}
}

// addText appends a text in which %1 stands for the first capture, and %0 for the match.
func (r *replacement) addText(template string, start, end int) {
	for i := 0; i < len(template); i++ {
		if template[i] != '%' || i+1 == len(template) {
			r.out.WriteByte(template[i])
			continue
		}
		i++
		switch d := template[i]; {
		case d == '0':
			r.out.WriteString(r.subject[start:end])
		case d >= '1' && d <= '9':
			r.out.WriteString(textOf(r.captureValue(int(d-'1'), start, end)))
		default:
			r.out.WriteByte(d)
		}
		r.checkLength(r.out.Len())
	}
}
