package script

import (
	"strconv"
	"strings"
	"unicode/utf8"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// jsonReader decodes JSON. Its error messages and token names match those of cjson.
type jsonReader struct {
	call
	*jsonOptions
	input  string
	offset int
	depth  int
	token  jsonToken
}

type jsonToken struct {
	// kind is the token's name in error messages. For an invalid token, it describes the problem.
	kind string
	// offset is the position of the token, or of the error within it.
	offset int
	value  lua.LValue
}

// The token kinds for strings, numbers and the end of the input.
const (
	jsonString = "T_STRING"
	jsonNumber = "T_NUMBER"
	jsonEnd    = "T_END"
)

var jsonPunctuation = map[byte]string{
	'{': "T_OBJ_BEGIN", '}': "T_OBJ_END", '[': "T_ARR_BEGIN", ']': "T_ARR_END", ':': "T_COLON", ',': "T_COMMA",
}

func jsonDecode(c call) int {
	if c.GetTop() != 1 {
		c.failArg(1, "expected 1 argument")
	}
	r := jsonReader{call: c, jsonOptions: &c.in.json, input: c.text(1)}
	if len(r.input) >= 2 && (r.input[0] == 0 || r.input[1] == 0) {
		c.fail("JSON parser does not support UTF-16 or UTF-32")
	}
	r.next()
	v := r.value()
	r.next()
	if r.token.kind != jsonEnd {
		r.failExpected("the end")
	}
	return c.results(v)
}

// failExpected raises an error about an unexpected token.
func (r *jsonReader) failExpected(expectation string) {
	r.fail("Expected " + expectation + " but found " + r.token.kind + " at character " + strconv.Itoa(r.token.offset+1))
}

// peek returns the byte i places ahead, or 0 if that is past the end of the input.
func (r *jsonReader) peek(i int) byte {
	if r.offset+i < len(r.input) {
		return r.input[r.offset+i]
	}
	return 0
}

// next reads the next token.
func (r *jsonReader) next() {
	for strings.IndexByte(" \t\n\r", r.peek(0)) >= 0 {
		r.offset++
	}
	r.chargeSteps(1)
	b := r.peek(0)
	r.token = jsonToken{kind: jsonPunctuation[b], offset: r.offset}
	rest := r.input[min(r.offset, len(r.input)):]
	switch {
	case r.token.kind != "":
		r.offset++
	case b == 0:
		r.token.kind = jsonEnd
	case b == '"':
		r.string()
	case b == '-', b >= '0' && b <= '9':
		r.number(rest)
	case strings.HasPrefix(rest, "true"):
		r.setToken("T_BOOLEAN", 4, lua.LTrue)
	case strings.HasPrefix(rest, "false"):
		r.setToken("T_BOOLEAN", 5, lua.LFalse)
	case strings.HasPrefix(rest, "null"):
		r.setToken("T_NULL", 4, null)
	case r.decodeInvalid && strings.IndexByte("iInN+", b) >= 0 && isInvalidNumber(rest):
		r.number(rest)
	default:
		r.token.kind = "invalid token"
	}
}

func (r *jsonReader) setToken(kind string, length int, v lua.LValue) {
	r.token.kind = kind
	r.token.value = v
	r.offset += length
}

// markInvalid marks the token as invalid at the current position.
func (r *jsonReader) markInvalid(problem string) {
	r.token.kind = problem
	r.token.offset = r.offset
}

// isInvalidNumber reports whether s begins with a form of number that JSON does not allow.
func isInvalidNumber(s string) bool {
	if s[0] == '+' {
		return true
	}
	s = strings.TrimPrefix(s, "-")
	if len(s) > 1 && s[0] == '0' {
		return s[1]|0x20 == 'x' || (s[1] >= '0' && s[1] <= '9')
	}
	return len(s) >= 3 && (strings.EqualFold(s[:3], "inf") || strings.EqualFold(s[:3], "nan"))
}

func (r *jsonReader) number(rest string) {
	if !r.decodeInvalid && isInvalidNumber(rest) {
		r.markInvalid("invalid number")
		return
	}
	// Find the longest prefix that is a number.
	for end := numberEnd(rest); end > 0; end-- {
		if n, ok := compiler.ParseNumber(rest[:end]); ok {
			r.setToken(jsonNumber, end, lua.LNumber(n))
			return
		}
	}
	r.markInvalid("invalid number")
}

// numberEnd returns the length of the prefix of s that could belong to a number, at most 400 bytes.
func numberEnd(s string) int {
	for i := range min(len(s), 400) {
		if b := s[i]; !inClass(b, 'w') && b != '.' && b != '+' && b != '-' {
			return i
		}
	}
	return min(len(s), 400)
}

func (r *jsonReader) string() {
	r.offset++
	plainEnd := r.offset
	for plainEnd < len(r.input) && r.input[plainEnd] != '"' && r.input[plainEnd] != '\\' && r.input[plainEnd] != 0 {
		plainEnd++
	}
	out := []byte(r.input[r.offset:plainEnd])
	r.call.chargeSteps(len(out) / 64)
	for r.offset = plainEnd; r.peek(0) != '"'; {
		switch b := r.peek(0); b {
		case 0:
			r.markInvalid("unexpected end of string")
			return
		case '\\':
			problem := ""
			out, problem = r.escape(out)
			if problem != "" {
				r.markInvalid(problem)
				return
			}
		default:
			out = append(out, b)
			r.offset++
		}
		if len(out)%4096 == 0 {
			r.call.chargeSteps(64)
		}
	}
	r.offset++
	r.call.in.countGrowth(len(out))
	r.token.kind = jsonString
	r.token.value = lua.LString(out)
}

var jsonUnescapes = map[byte]byte{'"': '"', '\\': '\\', '/': '/', 'b': '\b', 't': '\t', 'n': '\n', 'f': '\f', 'r': '\r'}

// escape decodes the escape sequence at the current position, and appends the result to out.
func (r *jsonReader) escape(out []byte) (_ []byte, problem string) {
	if r.peek(1) == 'u' {
		code, length := r.unicode()
		if length == 0 {
			return out, "invalid unicode escape code"
		}
		r.offset += length
		return appendUTF8(out, code), ""
	}
	b := jsonUnescapes[r.peek(1)]
	if b == 0 {
		return out, "invalid escape code"
	}
	r.offset += 2
	return append(out, b), ""
}

// unicode decodes \uXXXX or a surrogate pair. length is 0 if the escape is invalid.
func (r *jsonReader) unicode() (code rune, length int) {
	first, ok := r.hex4(2)
	switch {
	case !ok, first&0xfc00 == 0xdc00:
		return 0, 0
	case first&0xf800 != 0xd800:
		return first, 6
	}
	second, ok := r.hex4(8)
	if !ok || r.peek(6) != '\\' || r.peek(7) != 'u' || second&0xfc00 != 0xdc00 {
		return 0, 0
	}
	return 0x10000 + (first&0x3ff)<<10 | second&0x3ff, 12
}

func (r *jsonReader) hex4(i int) (rune, bool) {
	if r.offset+i+4 > len(r.input) {
		return 0, false
	}
	n, err := strconv.ParseUint(r.input[r.offset+i:r.offset+i+4], 16, 16)
	return rune(n), err == nil
}

func appendUTF8(out []byte, code rune) []byte { return utf8.AppendRune(out, code) }

// value decodes the value that begins with the current token.
func (r *jsonReader) value() lua.LValue {
	switch r.token.kind {
	case "T_OBJ_BEGIN":
		return r.object()
	case "T_ARR_BEGIN":
		return r.array()
	}
	if r.token.value == nil {
		r.failExpected("value")
	}
	return r.token.value
}

func (r *jsonReader) descend() *lua.LTable {
	r.depth++
	if r.depth > min(r.decodeDepth, jsonDepthMax) {
		r.fail("Found too many nested data structures (" + strconv.Itoa(r.depth) + ") at character " + strconv.Itoa(r.offset))
	}
	r.chargeBytes(128)
	r.next()
	return r.CreateTable(0, 0)
}

func (r *jsonReader) object() lua.LValue {
	t := r.descend()
	for isFirst := true; ; isFirst = false {
		if r.token.kind == "T_OBJ_END" && isFirst {
			break
		}
		if r.token.kind != jsonString {
			r.failExpected("object key string")
		}
		key := r.token.value
		r.next()
		if r.token.kind != "T_COLON" {
			r.failExpected("colon")
		}
		r.next()
		r.put(t, key, r.value())
		r.next()
		if r.token.kind == "T_OBJ_END" {
			break
		}
		if r.token.kind != "T_COMMA" {
			r.failExpected("comma or object end")
		}
		r.next()
	}
	r.depth--
	return t
}

func (r *jsonReader) array() lua.LValue {
	t := r.descend()
	for i := 1; ; i++ {
		if r.token.kind == "T_ARR_END" && i == 1 {
			break
		}
		r.put(t, lua.LNumber(i), r.value())
		r.next()
		if r.token.kind == "T_ARR_END" {
			break
		}
		if r.token.kind != "T_COMMA" {
			r.failExpected("comma or array end")
		}
		r.next()
	}
	r.depth--
	return t
}
