package phrase

import (
	"cmp"
	"fmt"
	"io"
	"slices"
)

// Node is the ID of a node as an argument for %d. [Text.Show] adds the node's name.
type Node uint64

// NodeName is like [Node], but the name replaces the ID.
type NodeName uint64

// Names returns the name of a node, or "" if the node is unknown. A nil Names knows no node.
type Names func(node uint64) string

// Sprintf formats a message with the names of nodes.
func (names Names) Sprintf(format string, args ...any) string {
	return New(format, args...).Show(names)
}

func (names Names) of(node uint64) string {
	if names == nil {
		return ""
	}
	return names(node)
}

// Text is a message whose arguments are still separate from its words.
type Text struct {
	stored string
	format string
	args   []any
}

// New returns a message with a format of package fmt. An argument may be another Text.
func New(format string, args ...any) Text {
	return Text{stored: fmt.Sprintf(format, args...), format: format, args: args}
}

// String returns the stored form of the message.
func (t Text) String() string { return t.stored }

// Show returns the message for people.
func (t Text) Show(names Names) string {
	args := slices.Clone(t.args)
	for i, arg := range args {
		switch arg := arg.(type) {
		case Text:
			args[i] = arg.Show(names)
		case Node:
			if name := names.of(uint64(arg)); name != "" {
				args[i] = verbatim(fmt.Sprintf("%d (%s)", arg, name))
			}
		case NodeName:
			args[i] = verbatim(cmp.Or(names.of(uint64(arg)), fmt.Sprint(arg)))
		}
	}
	return fmt.Sprintf(t.format, args...)
}

// verbatim is printed as it is, even by %d.
type verbatim string

func (v verbatim) Format(f fmt.State, _ rune) { io.WriteString(f, string(v)) }
