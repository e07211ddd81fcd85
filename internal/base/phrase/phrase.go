package phrase

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// Names returns the name of a node, or "" if the node is unknown. A nil Names knows no node.
type Names func(node uint64) string

// Text is a message whose arguments are still separate from its words.
type Text struct {
	plain  string
	format string
	args   []any
}

// New returns a message. The format is that of package fmt, without widths from arguments.
func New(format string, args ...any) Text {
	return Text{plain: fmt.Sprintf(format, args...), format: format, args: args}
}

// Sprintf formats a message without the names of nodes.
func Sprintf(format string, args ...any) string { return New(format, args...).Show(nil) }

// Sprintf formats a message with the names of nodes.
func (names Names) Sprintf(format string, args ...any) string {
	return New(format, args...).Show(names)
}

// String returns the message exactly as package fmt formats it. The config group stores this form, because all releases
// must store the same bytes.
func (t Text) String() string { return t.plain }

// directive matches a verb of package fmt. Its groups are the flags, the index of the argument, and the letter.
var directive = regexp.MustCompile(`%([-+# .\d]*)(?:\[(\d+)\])?([a-zA-Z%])`)

// Show returns the message for people.
func (t Text) Show(names Names) string {
	var b strings.Builder
	end, next := 0, 0
	for _, span := range directive.FindAllStringSubmatchIndex(t.format, -1) {
		b.WriteString(t.format[end:span[0]])
		end = span[1]
		flags, letter := t.format[span[2]:span[3]], t.format[span[6]:end]
		if letter == "%" {
			b.WriteByte('%')
			continue
		}
		if span[4] >= 0 {
			index, _ := strconv.Atoi(t.format[span[4]:span[5]])
			next = index - 1
		}
		if next < 0 || next >= len(t.args) {
			return t.plain // It shows what is wrong with the format.
		}
		arg := t.args[next]
		next++
		if nested, ok := arg.(Text); ok {
			arg = nested.Show(names)
		}
		value := fmt.Sprintf("%"+flags+letter, arg)
		if letter == "d" || letter == "f" || letter == "g" {
			var replacedBytes int
			value, replacedBytes = names.showNumber(t.format[:span[0]], value, t.format[end:])
			end += replacedBytes
		}
		b.WriteString(value)
	}
	return b.String() + t.format[end:]
}
