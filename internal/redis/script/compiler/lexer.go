package compiler

import (
	"strconv"
	"strings"
)

// tokenKind is the spelling of a keyword or a symbol, or one of the following constants.
type tokenKind string

const (
	tokenName   tokenKind = "<name>"
	tokenNumber tokenKind = "<number>"
	tokenString tokenKind = "<string>"
	tokenEOF    tokenKind = "<eof>"
)

type token struct {
	kind tokenKind
	// text is the token as errors show it. It is also the value of a name.
	text string
	// value is the content of a string.
	value  string
	number float64
	// line is the line in which the token ends.
	line int
}

// lexer splits a source into tokens. A copy of it can look ahead.
type lexer struct {
	source   string
	position int
	line     int
}

func newLexer(source string) lexer { return lexer{source: source, line: 1} }

// endOfSource is what peek returns beyond the last byte.
const endOfSource = -1

func (l *lexer) peek(offset int) int {
	if l.position+offset >= len(l.source) {
		return endOfSource
	}
	return int(l.source[l.position+offset])
}

func (l *lexer) skipWhile(matches func(c int) bool) {
	for matches(l.peek(0)) {
		l.position++
	}
}

func isDigit(c int) bool    { return '0' <= c && c <= '9' }
func isNewline(c int) bool  { return c == '\n' || c == '\r' }
func isWordByte(c int) bool { return c == '_' || isDigit(c) || ('a' <= c|0x20 && c|0x20 <= 'z') }

func isKeyword(word string) bool {
	switch word {
	case "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil", "not", "or",
		"repeat", "return", "then", "true", "until", "while":
		return true
	}
	return false
}

func (l *lexer) failNear(message, text string) { fail(l.line, message+" near '"+text+"'") }

// newline skips the end of a line, which is \n or \r, or both in any order.
func (l *lexer) newline() {
	if second := l.peek(1); isNewline(second) && second != l.peek(0) {
		l.position++
	}
	l.position++
	l.line++
}

// next returns the next token.
func (l *lexer) next() (t token) {
	l.skipBlanks()
	start := l.position
	switch c := l.peek(0); {
	case c == endOfSource:
		return token{kind: tokenEOF, text: string(tokenEOF), line: l.line}
	case isDigit(c), c == '.' && isDigit(l.peek(1)):
		t.kind, t.number = tokenNumber, l.numeral()
	case isWordByte(c):
		l.skipWhile(isWordByte)
		t.kind = tokenName
		if word := l.source[start:l.position]; isKeyword(word) {
			t.kind = tokenKind(word)
		}
	case c == '"', c == '\'':
		t.kind, t.value = tokenString, l.quoted()
	case c == '[' && (l.peek(1) == '[' || l.peek(1) == '='):
		level, isOpen := l.longBracket()
		if !isOpen {
			l.failNear("invalid long string delimiter", l.source[start:l.position])
		}
		t.kind, t.value = tokenString, l.long(level, "string")
	case c < ' ', c == 0x7f:
		l.position++
		return token{kind: tokenKind(l.source[start:l.position]), text: "char(" + strconv.Itoa(c) + ")", line: l.line}
	default:
		l.position += l.symbolLength()
		t.kind = tokenKind(l.source[start:l.position])
	}
	t.text, t.line = l.source[start:l.position], l.line
	return t
}

func (l *lexer) symbolLength() int {
	switch c := l.peek(0); {
	case c == '.' && l.peek(1) == '.' && l.peek(2) == '.':
		return 3
	case c == '.' && l.peek(1) == '.', l.peek(1) == '=' && strings.IndexByte("=~<>", byte(c)) >= 0:
		return 2
	}
	return 1
}

// skipBlanks skips white space and comments.
func (l *lexer) skipBlanks() {
	for {
		switch c := l.peek(0); {
		case isNewline(c):
			l.newline()
		case c == ' ', c == '\t', c == '\v', c == '\f':
			l.position++
		case c == '-' && l.peek(1) == '-':
			l.position += 2
			l.skipComment()
		default:
			return
		}
	}
}

func (l *lexer) skipComment() {
	if l.peek(0) == '[' {
		if level, isOpen := l.longBracket(); isOpen {
			l.long(level, "comment")
			return
		}
	}
	l.skipWhile(func(c int) bool { return c != endOfSource && !isNewline(c) })
}

// numeral reads a number. Like Lua, it takes all that might belong to one, so "1..2" and "3x" are malformed.
func (l *lexer) numeral() float64 {
	start := l.position
	l.skipWhile(func(c int) bool { return isDigit(c) || c == '.' })
	if l.peek(0)|0x20 == 'e' && (l.peek(1) == '+' || l.peek(1) == '-') {
		l.position += 2
	}
	l.skipWhile(isWordByte)
	n, ok := ParseNumber(l.source[start:l.position])
	if !ok {
		l.failNear("malformed number", l.source[start:l.position])
	}
	return n
}

// quoted reads a string in quotes, and returns its content.
func (l *lexer) quoted() string {
	quote := l.peek(0)
	l.position++
	var content strings.Builder
	for {
		start := l.position
		l.skipWhile(func(c int) bool { return c != quote && c != '\\' && c != endOfSource && !isNewline(c) })
		plain := l.source[start:l.position]
		if l.peek(0) == quote && content.Len() == 0 {
			l.position++
			return plain
		}
		content.WriteString(plain)
		switch c := l.peek(0); c {
		case quote:
			l.position++
			return content.String()
		case endOfSource:
			l.failNear("unfinished string", string(tokenEOF))
		case '\\':
			l.position++
			if !l.escape(&content) {
				l.failNear("escape sequence too large", string(rune(quote))+content.String())
			}
		default:
			l.failNear("unfinished string", string(rune(quote))+content.String())
		}
	}
}

// escape reads what follows a backslash. It returns false if that is a number above 255.
func (l *lexer) escape(content *strings.Builder) bool {
	const letters, controls = "abfnrtv", "\a\b\f\n\r\t\v"
	c := l.peek(0)
	switch i := strings.IndexByte(letters, byte(c)); {
	case c == endOfSource:
		return true
	case isNewline(c):
		l.newline()
		c = '\n'
	case isDigit(c):
		c = 0
		for end := l.position + 3; l.position < end && isDigit(l.peek(0)); l.position++ {
			c = 10*c + l.peek(0) - '0'
		}
		if c > 255 {
			return false
		}
	case i >= 0:
		l.position++
		c = int(controls[i])
	default:
		l.position++
	}
	content.WriteByte(byte(c))
	return true
}

// longBracket reads a "[" or "]" and the signs "=" after it. If the same bracket follows, it reads that too.
func (l *lexer) longBracket() (level int, isComplete bool) {
	bracket := l.peek(0)
	l.position++
	for ; l.peek(0) == '='; l.position++ {
		level++
	}
	if l.peek(0) != bracket {
		return level, false
	}
	l.position++
	return level, true
}

// long reads the rest of a long string or comment, and returns its content.
func (l *lexer) long(level int, what string) string {
	if isNewline(l.peek(0)) {
		l.newline()
	}
	var content strings.Builder
	for {
		start := l.position
		switch c := l.peek(0); {
		case c == endOfSource:
			l.failNear("unfinished long "+what, string(tokenEOF))
		case isNewline(c):
			l.newline()
			content.WriteByte('\n')
			continue
		case c == ']':
			found, isComplete := l.longBracket()
			if isComplete && found == level {
				return content.String()
			}
			// The second bracket may begin the end.
			l.position = start + 1 + found
		default:
			l.position++
		}
		content.WriteString(l.source[start:l.position])
	}
}
