// Package parsertest has input for tests of the Redis protocol.
package parsertest

import (
	"fmt"
	"strings"
)

// lineBytesMax is the longest line that the parser accepts.
const lineBytesMax = 64 << 10

// Inputs lists test inputs with the commands and the error that parsing them should produce.
var Inputs = []struct {
	Name  string
	Input string
	// Commands has the arguments of each command, formatted with %q.
	Commands string
	// Err is the text of the error without its prefix "ERR Protocol error: ", or "" if there is no error.
	Err string
}{
	{"array", "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", `["GET" "k"]`, ""},
	{"two commands", "*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nQUIT\r\n", `["PING"] ["QUIT"]`, ""},
	{"binary", "*2\r\n$4\r\n\x00\r\n*\r\n$0\r\n\r\n", `["\x00\r\n*" ""]`, ""},
	{"not complete", "*2\r\n$3\r\nGET\r\n$1\r\nk\r", ``, ""},
	{"count 0 and below are skipped", "*0\r\n*-1\r\n*-5\r\n*1\r\n$4\r\nPING\r\n", `["PING"]`, ""},
	{"inline", "PING\r\n  SET  k\tv \r\n\r\n   \r\nECHO a\n", `["PING"] ["SET" "k" "v"] ["ECHO" "a"]`, ""},
	{"inline quotes", "ECHO \"a\\x41\\n\\r\\t\\b\\a\\\"\\\\\" 'b\\'c\\n' d\"\" e\r\n", `["ECHO" "aA\n\r\t\b\a\"\\" "b'c\\n" "d" "e"]`, ""},
	{"inline after NUL", "PING\x00garbage \"\r\nPING\r\n", `["PING"] ["PING"]`, ""},
	{"inline quote open", "PING\r\nECHO \"abc\r\n", `["PING"]`, "unbalanced quotes in request"},
	{"inline quote ends in a word", "ECHO \"a\"b\r\n", ``, "unbalanced quotes in request"},
	{"inline escape at the end", "ECHO \"a\\\r\n", ``, "unbalanced quotes in request"},
	{"line of 64 KiB", strings.Repeat("x", lineBytesMax) + "\n", `["` + strings.Repeat("x", lineBytesMax) + `"]`, ""},
	{"line too long", strings.Repeat("x", lineBytesMax+1) + "\n", ``, "too big inline request"},
	{"line without end", strings.Repeat("x", lineBytesMax+1), ``, "too big inline request"},
	{"TLS, with no line end in it", "PING\r\n\x16\x03\x01\x02\x00\x01", `["PING"]`, "TLS is not enabled on this port"},
	{"array count without end", "*" + strings.Repeat("1", lineBytesMax), ``, "too big mbulk count string"},
	{"bulk length without end", "*1\r\n$" + strings.Repeat("1", lineBytesMax), ``, "too big bulk count string"},
	{"array too long", "*2147483648\r\n", ``, "invalid multibulk length"},
	{"array past int64", "*99999999999999999999\r\n", ``, "invalid multibulk length"},
	{"array of 2^64+1", "*18446744073709551617\r\n", ``, "invalid multibulk length"},
	{"array count no number", "*abc\r\n", ``, "invalid multibulk length"},
	{"array count empty", "*\r\n", ``, "invalid multibulk length"},
	{"array count with plus", "*+1\r\n", ``, "invalid multibulk length"},
	{"array count with zero", "*01\r\n", ``, "invalid multibulk length"},
	{"array count with space", "* 1\r\n", ``, "invalid multibulk length"},
	{"LF only", "*1\n$4\nPING\n", ``, "invalid multibulk length"},
	{"bulk LF only", "*1\r\n$4\nPING\n", ``, "invalid bulk length"},
	{"bulk -1", "*1\r\n$-1\r\n", ``, "invalid bulk length"},
	{"bulk -2", "*1\r\n$-2\r\n", ``, "invalid bulk length"},
	{"bulk 2^32-1", "*1\r\n$4294967295\r\n", ``, "invalid bulk length"},
	{"bulk past what is skipped", "*1\r\n$536870913\r\n", ``, "invalid bulk length"},
	{"bulk past int64", "*1\r\n$9223372036854775808\r\n", ``, "invalid bulk length"},
	{"bulk empty length", "*1\r\n$\r\n", ``, "invalid bulk length"},
	{"bulk with zero", "*1\r\n$04\r\nPING\r\n", ``, "invalid bulk length"},
	{"bulk without CRLF", "*1\r\n$4\r\nPINGXX", ``, "expected CRLF after bulk"},
	{"bulk with CR only", "*1\r\n$4\r\nPING\rX", ``, "expected CRLF after bulk"},
	{"no bulk", "*1\r\nfoo\r\n", ``, "expected '$', got 'f'"},
	{"no bulk, control byte", "*1\r\n\r\n", ``, "expected '$', got '?'"},
	{"nested array", "*1\r\n*1\r\n$4\r\nPING\r\n", ``, "expected '$', got '*'"},
}

// EncodeCommand encodes a command as a RESP array.
func EncodeCommand(args ...string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "*%d\r\n", len(args))
	for _, a := range args {
		fmt.Fprintf(&b, "$%d\r\n%s\r\n", len(a), a)
	}
	return b.String()
}
