package commands

import (
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// answerHelp replies to a HELP subcommand with text, between the standard header and footer.
func (c *Call) answerHelp(text string) {
	lines := []reply.Reply{reply.Status(c.parentName() + " <subcommand> [<argument> ...]")}
	for line := range strings.SplitSeq(text, "\n") {
		lines = append(lines, reply.Status(line))
	}
	c.answer(reply.Array(append(lines, reply.Status("HELP"), reply.Status("    Show this list."))...))
}

// parentName returns the name of this subcommand's parent command, in upper case.
func (c *Call) parentName() string {
	name, _, _ := strings.Cut(c.entry.Name, "|")
	return strings.ToUpper(name)
}

// failArity fails the call because it has the wrong number of arguments.
func (c *Call) failArity() {
	c.fail("ERR wrong number of arguments for '" + c.entry.Name + "' command")
}

// failArguments fails the call because the subcommand's arguments are invalid.
func (c *Call) failArguments() {
	c.fail("ERR unknown subcommand or wrong number of arguments for '" + truncateArg(c.arg(1)) + "'. Try " + c.parentName() + " HELP.")
}

// unknownSubcommand is the error for a subcommand that a command does not have.
func unknownSubcommand(c *catalog.Entry, sub []byte) reply.Reply {
	return reply.Error("ERR unknown subcommand '" + truncateArg(sub) + "'. Try " + strings.ToUpper(c.Name) + " HELP.")
}

// truncateArg truncates an argument for an error message.
func truncateArg(arg []byte) string { return string(arg[:min(len(arg), 128)]) }
