package commands

import (
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// answerHelp replies what the HELP subcommand of a command does: text, with the lines that all have.
func (c *Call) answerHelp(text string) {
	lines := []reply.Reply{reply.Status(c.container() + " <subcommand> [<argument> ...]")}
	for line := range strings.SplitSeq(text, "\n") {
		lines = append(lines, reply.Status(line))
	}
	c.answer(reply.Array(append(lines, reply.Status("HELP"), reply.Status("    Show this list."))...))
}

// container is the name of the command that has this subcommand, in upper case.
func (c *Call) container() string {
	name, _, _ := strings.Cut(c.command.Name, "|")
	return strings.ToUpper(name)
}

// failArity fails because of the number of arguments.
func (c *Call) failArity() {
	c.fail("ERR wrong number of arguments for '" + c.command.Name + "' command")
}

// failArguments fails because a subcommand cannot have these arguments.
func (c *Call) failArguments() {
	c.fail("ERR unknown subcommand or wrong number of arguments for '" + cut(c.arg(1)) + "'. Try " + c.container() + " HELP.")
}

// unknownSubcommand is the error for a subcommand that a command does not have.
func unknownSubcommand(c *catalog.Entry, sub []byte) reply.Reply {
	return reply.Error("ERR unknown subcommand '" + cut(sub) + "'. Try " + strings.ToUpper(c.Name) + " HELP.")
}

// cut returns the part of an argument that errors show.
func cut(arg []byte) string { return string(arg[:min(len(arg), 128)]) }
