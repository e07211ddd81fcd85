package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// matcher matches Lua patterns. Its recursion depth depends only on the pattern, not on the subject, and it charges
// steps for its work. So no input can overflow the stack or run forever.
//
// In its methods, s is an offset in the subject, and p is an offset in the pattern. The methods that match a part of the
// pattern return the offset in the subject at which the match ends, or -1 if there is no match.
type matcher struct {
	call
	subject  string
	pattern  string
	captures []capture
	depth    int
	steps    int
}

// capture is a captured part of the subject. Its length may also be captureOpen or capturePosition.
type capture struct{ start, length int }

const (
	captureOpen     = -1
	capturePosition = -2

	capturesMax     = 32
	patternDepthMax = 200
)

// search finds the first match that begins at the offset from, or later. The returned end is -1 if there is none.
func (m *matcher) search(from int) (start, end int) {
	if strings.HasPrefix(m.pattern, "^") {
		return from, m.matchAt(from, 1)
	}
	for ; from <= len(m.subject); from++ {
		if end := m.matchAt(from, 0); end >= 0 {
			return from, end
		}
	}
	return 0, -1
}

// matchAt matches pattern[p:] at offset s of the subject. It returns the end of the match, or -1.
func (m *matcher) matchAt(s, p int) int {
	m.captures = m.captures[:0]
	m.depth = 0
	return m.match(s, p)
}

// countStep counts one step. Steps are charged in batches.
func (m *matcher) countStep() {
	m.steps++
	if m.steps == 64 {
		m.chargeSteps(m.steps)
		m.steps = 0
	}
}

func (m *matcher) match(s, p int) int {
	m.depth++
	if m.depth > patternDepthMax {
		m.fail("pattern too complex")
	}
	defer func() { m.depth-- }()
	for p < len(m.pattern) {
		m.countStep()
		switch m.pattern[p] {
		case '(':
			if p+1 < len(m.pattern) && m.pattern[p+1] == ')' {
				return m.openCapture(s, p+2, capturePosition)
			}
			return m.openCapture(s, p+1, captureOpen)
		case ')':
			return m.closeCapture(s, p+1)
		case '$':
			if p+1 == len(m.pattern) {
				if s == len(m.subject) {
					return s
				}
				return -1
			}
		case '%':
			if nextS, nextP, isSpecial := m.matchSpecial(s, p); isSpecial {
				if nextS < 0 {
					return -1
				}
				s, p = nextS, nextP
				continue
			}
		}
		end := m.itemEnd(p)
		repeat := byte(0)
		if end < len(m.pattern) {
			repeat = m.pattern[end]
		}
		switch repeat {
		case '?':
			if m.matchesByte(s, p, end) {
				if e := m.match(s+1, end+1); e >= 0 {
					return e
				}
			}
			p = end + 1
		case '*':
			return m.matchLongest(s, p, end)
		case '+':
			if !m.matchesByte(s, p, end) {
				return -1
			}
			return m.matchLongest(s+1, p, end)
		case '-':
			return m.matchShortest(s, p, end)
		default:
			if !m.matchesByte(s, p, end) {
				return -1
			}
			s, p = s+1, end
		}
	}
	return s
}

// matchSpecial matches %b, %f or a back reference such as %1 at pattern[p]. It returns the next offset in the subject
// (-1 for a mismatch) and in the pattern, or false if the item is none of these.
func (m *matcher) matchSpecial(s, p int) (nextS, nextP int, isSpecial bool) {
	if p+1 >= len(m.pattern) {
		return 0, 0, false
	}
	switch kind := m.pattern[p+1]; {
	case kind == 'b':
		return m.matchBalanced(s, p+2), p + 4, true
	case kind == 'f':
		p += 2
		if p >= len(m.pattern) || m.pattern[p] != '[' {
			m.fail("missing '[' after '%f' in pattern")
		}
		end := m.itemEnd(p)
		if m.inSet(m.byteAt(s-1), p, end-1) || !m.inSet(m.byteAt(s), p, end-1) {
			return -1, end, true
		}
		return s, end, true
	case kind >= '0' && kind <= '9':
		c := m.finishedCapture(int(kind) - '1')
		if strings.HasPrefix(m.subject[s:], c) {
			return s + len(c), p + 2, true
		}
		return -1, p + 2, true
	}
	return 0, 0, false
}

// byteAt returns subject[i], or 0 if i is out of range.
func (m *matcher) byteAt(i int) byte {
	if i < 0 || i >= len(m.subject) {
		return 0
	}
	return m.subject[i]
}

// finishedCapture returns capture i, which must be complete.
func (m *matcher) finishedCapture(i int) string {
	if i < 0 || i >= len(m.captures) || m.captures[i].length < 0 {
		m.fail("invalid capture index")
	}
	c := m.captures[i]
	return m.subject[c.start : c.start+c.length]
}

func (m *matcher) matchBalanced(s, p int) int {
	if p+1 >= len(m.pattern) {
		m.fail("unbalanced pattern")
	}
	if s >= len(m.subject) || m.subject[s] != m.pattern[p] {
		return -1
	}
	opener := m.pattern[p]
	closer := m.pattern[p+1]
	level := 1
	for s++; s < len(m.subject); s++ {
		m.countStep()
		switch m.subject[s] {
		case closer:
			level--
			if level == 0 {
				return s + 1
			}
		case opener:
			level++
		}
	}
	return -1
}

func (m *matcher) matchLongest(s, p, end int) int {
	n := 0
	for m.matchesByte(s+n, p, end) {
		n++
	}
	for ; n >= 0; n-- {
		if e := m.match(s+n, end+1); e >= 0 {
			return e
		}
	}
	return -1
}

func (m *matcher) matchShortest(s, p, end int) int {
	for {
		if e := m.match(s, end+1); e >= 0 {
			return e
		}
		if !m.matchesByte(s, p, end) {
			return -1
		}
		s++
	}
}

func (m *matcher) openCapture(s, p, length int) int {
	if len(m.captures) == capturesMax {
		m.fail("too many captures")
	}
	n := len(m.captures)
	m.captures = append(m.captures, capture{s, length})
	e := m.match(s, p)
	if e < 0 {
		m.captures = m.captures[:n]
	}
	return e
}

func (m *matcher) closeCapture(s, p int) int {
	i := len(m.captures) - 1
	for i >= 0 && m.captures[i].length != captureOpen {
		i--
	}
	if i < 0 {
		m.fail("invalid pattern capture")
	}
	m.captures[i].length = s - m.captures[i].start
	e := m.match(s, p)
	if e < 0 {
		m.captures[i].length = captureOpen
	}
	return e
}

// itemEnd returns the end of the pattern item at p, which is a byte, a class such as %a, or a set in brackets.
func (m *matcher) itemEnd(p int) int {
	switch m.pattern[p] {
	case '%':
		if p+1 == len(m.pattern) {
			m.fail("malformed pattern (ends with '%')")
		}
		return p + 2
	case '[':
		p++
		if p < len(m.pattern) && m.pattern[p] == '^' {
			p++
		}
		for isFirst := true; ; isFirst = false {
			if p >= len(m.pattern) {
				m.fail("malformed pattern (missing ']')")
			}
			switch b := m.pattern[p]; {
			case b == ']' && !isFirst:
				return p + 1
			case b == '%':
				// Skip the escaped byte.
				p++
			}
			p++
		}
	}
	return p + 1
}

// matchesByte reports whether subject[s] matches the item pattern[p:end].
func (m *matcher) matchesByte(s, p, end int) bool {
	m.countStep()
	if s >= len(m.subject) {
		return false
	}
	b := m.subject[s]
	switch m.pattern[p] {
	case '.':
		return true
	case '%':
		return inClass(b, m.pattern[p+1])
	case '[':
		return m.inSet(b, p, end-1)
	}
	return b == m.pattern[p]
}

// inSet reports whether b is in the set whose brackets are at pattern[p] and pattern[last].
func (m *matcher) inSet(b byte, p, last int) bool {
	resultIfFound := true
	p++
	if m.pattern[p] == '^' {
		resultIfFound = false
		p++
	}
	for ; p < last; p++ {
		m.countStep()
		switch {
		case m.pattern[p] == '%':
			p++
			if inClass(b, m.pattern[p]) {
				return resultIfFound
			}
		case p+2 < last && m.pattern[p+1] == '-':
			if m.pattern[p] <= b && b <= m.pattern[p+2] {
				return resultIfFound
			}
			p += 2
		case m.pattern[p] == b:
			return resultIfFound
		}
	}
	return !resultIfFound
}

// inClass reports whether b is in a class such as %a. An upper-case letter negates the class.
func inClass(b, class byte) bool {
	isLetter := b|0x20 >= 'a' && b|0x20 <= 'z'
	isDigit := b >= '0' && b <= '9'
	var isMember bool
	switch class | 0x20 {
	case 'a':
		isMember = isLetter
	case 'c':
		isMember = b < ' ' || b == 0x7f
	case 'd':
		isMember = isDigit
	case 'l':
		isMember = isLetter && b&0x20 != 0
	case 'p':
		isMember = b > ' ' && b < 0x7f && !isLetter && !isDigit
	case 's':
		isMember = strings.IndexByte(whitespace, b) >= 0
	case 'u':
		isMember = isLetter && b&0x20 == 0
	case 'w':
		isMember = isLetter || isDigit
	case 'x':
		isHexLetter := b|0x20 >= 'a' && b|0x20 <= 'f'
		isMember = isDigit || isHexLetter
	case 'z':
		isMember = b == 0
	default:
		return b == class
	}
	return isMember == (class&0x20 != 0)
}

// captureValue returns capture i. If the pattern has no captures, capture 0 is the whole match.
func (m *matcher) captureValue(i, start, end int) lua.LValue {
	if i >= len(m.captures) {
		if i > 0 {
			m.fail("invalid capture index")
		}
		return lua.LString(m.subject[start:end])
	}
	c := m.captures[i]
	switch c.length {
	case capturePosition:
		return lua.LNumber(c.start + 1)
	case captureOpen:
		m.fail("unfinished capture")
	}
	return lua.LString(m.subject[c.start : c.start+c.length])
}

// pushCaptures pushes all captures, and returns their number. If there are none and orWholeMatch is true, it pushes the
// whole match.
func (m *matcher) pushCaptures(start, end int, orWholeMatch bool) int {
	n := len(m.captures)
	if n == 0 && orWholeMatch {
		n = 1
	}
	for i := range n {
		m.Push(m.captureValue(i, start, end))
	}
	return n
}
