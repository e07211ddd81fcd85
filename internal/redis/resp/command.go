package resp

import (
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// command is a row of the command table. It holds the metadata that COMMAND returns and the command's handler.
type command struct {
	// Entry is the command's metadata. It may be a modified copy of the field entry; see newCommand.
	*catalog.Entry
	// entry is the original catalog entry, which identifies the command in ACL rules.
	entry *catalog.Entry
	run   func(*job)
	mode  commandMode
	// subcommands holds rows with names such as "client|list".
	subcommands []*command
	calls       *callCounts
}

// commandMode says when a command may run.
type commandMode uint8

const (
	// beforeAuth commands are allowed before AUTH.
	beforeAuth commandMode = 1 << iota
	// inMulti commands run immediately, even inside MULTI.
	inMulti
	// notInMulti commands are rejected inside MULTI.
	notInMulti
	// afterAnswers commands run after all earlier commands have completed.
	afterAnswers
	// atLeaderInMulti commands run at the leader if they are inside MULTI; see runAtLeader.
	atLeaderInMulti
	// isPrefix marks a prefix to another command; see once.go.
	isPrefix
)

func (c *command) is(m commandMode) bool { return c.mode&m != 0 }

// followsAnswers reports whether a call outside MULTI runs only after all earlier commands have completed.
func (c *command) followsAnswers(args [][]byte) bool {
	if c.Blocks == nil {
		return c.is(afterAnswers)
	}
	awaitedKeys, _ := c.Wait(args)
	return len(awaitedKeys) > 0
}

// followsMessages reports whether the command waits until the connection's earlier messages are sent. Commands on the
// connection or the server do, because some of them decide who gets a message, as SUBSCRIBE and QUIT do.
func (c *command) followsMessages() bool {
	return !c.AtLeader && c.Group != "transactions" && c.Name != "client|caching"
}

// commandTable holds all commands.
type commandTable struct {
	// byName is keyed by the lower-case name.
	byName map[string]*command
	// all lists the commands in the order in which they were added.
	all []*command
}

// add adds a row, replacing any earlier row with the same name. So the server can have its own handler for a command
// that a leader can run too.
func (t *commandTable) add(c *command) {
	if existing := t.byName[c.Name]; existing != nil {
		*existing = *c
		return
	}
	t.all = append(t.all, c)
	t.byName[c.Name] = c
}

// newCommand returns a row for a command that this package runs itself. Inside a script, a leader may still run it.
func newCommand(name, summary string, mode commandMode, run func(*job), subcommands ...*command) *command {
	e := catalog.ByName(name)
	c := *e
	c.Summary = summary
	c.Runs = false
	return &command{Entry: &c, entry: e, run: run, mode: mode, subcommands: subcommands}
}

// nameBytesMax is longer than the name of any command.
const nameBytesMax = 32

// find looks up a command by its case-insensitive name. It returns nil if there is none.
func (t *commandTable) find(name []byte) *command {
	var buf [nameBytesMax]byte
	lower, ok := appendLower(buf[:0], name)
	if !ok {
		return nil
	}
	return t.byName[string(lower)]
}

// subcommand returns a subcommand, nil if there is none with that name.
func (c *command) subcommand(name []byte) *command {
	var buf [nameBytesMax]byte
	lower, ok := appendLower(buf[:0], name)
	if !ok {
		return nil
	}
	for _, s := range c.subcommands {
		if s.Name[len(c.Name)+1:] == string(lower) {
			return s
		}
	}
	return nil
}

// appendLower appends name in lower case if it fits into dst.
func appendLower(dst, name []byte) ([]byte, bool) {
	if len(name) > cap(dst) {
		return nil, false
	}
	for _, c := range name {
		if c >= 'A' && c <= 'Z' {
			c += 'a' - 'A'
		}
		dst = append(dst, c)
	}
	return dst, true
}

// lookup returns the command that args call, or an error line.
func (t *commandTable) lookup(args [][]byte) (*command, string) {
	c := t.find(args[0])
	if c == nil {
		return nil, unknownCommand(args)
	}
	if len(c.subcommands) > 0 && len(args) > 1 {
		s := c.subcommand(args[1])
		if s == nil {
			return nil, "ERR unknown subcommand '" + clip(args[1], quotedBytesMax) + "'. Try " + strings.ToUpper(c.Name) + " HELP."
		}
		c = s
	}
	if !c.Takes(len(args)) || c.run == nil {
		return nil, wrongArity(c.Name)
	}
	return c, ""
}

func wrongArity(name string) string {
	return "ERR wrong number of arguments for '" + name + "' command"
}

// quotedBytesMax limits how much client input is quoted in an error.
const quotedBytesMax = 128

// unknownCommand is the error line for an unknown command, with the same text as in Redis.
func unknownCommand(args [][]byte) string {
	var b strings.Builder
	b.WriteString("ERR unknown command '")
	b.WriteString(clip(args[0], quotedBytesMax))
	b.WriteString("', with args beginning with: ")
	bytesLeft := quotedBytesMax
	for _, a := range args[1:] {
		if bytesLeft <= 0 {
			break
		}
		word := "'" + clip(a, bytesLeft) + "' "
		bytesLeft -= len(word)
		b.WriteString(word)
	}
	return b.String()
}

// clip returns at most n bytes of b, up to the first NUL, for an error line.
func clip(b []byte, n int) string {
	s := string(b[:min(len(b), n)])
	if nul := strings.IndexByte(s, 0); nul >= 0 {
		s = s[:nul]
	}
	return s
}

// argsBytes is the approximate size of a command's arguments.
func argsBytes(args [][]byte) int {
	size := opBytes * len(args)
	for _, a := range args {
		size += len(a)
	}
	return size
}

func cloneArgs(args [][]byte) [][]byte {
	size := 0
	for _, a := range args {
		size += len(a)
	}
	buf := make([]byte, 0, size)
	clone := make([][]byte, len(args))
	for i, a := range args {
		from := len(buf)
		buf = append(buf, a...)
		clone[i] = buf[from:len(buf):len(buf)]
	}
	return clone
}

func itoa(n int64) string { return strconv.FormatInt(n, 10) }

// forEach calls the function visit for all commands and subcommands.
func (t *commandTable) forEach(visit func(*command)) {
	for _, c := range t.all {
		visit(c)
		for _, sub := range c.subcommands {
			visit(sub)
		}
	}
}

// findFull returns the command with a name such as "get" or "client|list".
func (t *commandTable) findFull(name []byte) *command {
	parentName, sub, found := strings.Cut(string(name), "|")
	c := t.find([]byte(parentName))
	if c == nil || !found {
		return c
	}
	return c.subcommand([]byte(sub))
}

// argsAt returns the arguments at these positions.
func argsAt(args [][]byte, positions []int) [][]byte {
	selected := make([][]byte, len(positions))
	for i, n := range positions {
		selected[i] = args[n]
	}
	return selected
}
