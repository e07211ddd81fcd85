package commands

import (
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Command is a row of the table. It has what COMMAND tells clients, and what the command does.
type Command struct {
	Name       string // in lower case; of a subcommand, with the name of its command: "object|encoding"
	Arity      int    // number of arguments with the name; if negative, the minimum
	Flags      string // as in COMMAND INFO
	Keys       [3]int // first and last key argument, and the step between keys; a negative last counts from the end
	Categories string
	Group      string
	Since      string
	Summary    string
	Run        func(*Call)
	Subs       []*Command

	// FindKeys returns the positions of the keys, if Keys cannot say where they are. It returns false if
	// the arguments are wrong.
	FindKeys func(args [][]byte) ([]int, bool)

	// Blocks returns the positions of the keys for which a client waits if the reply is null, and for how
	// long, 0 for ever. No keys mean that this call does not wait. fault is the error that the command
	// replies if the arguments are wrong. Blocks is nil if the command never waits. Run never waits. To ask for
	// any call, use Wait.
	Blocks func(args [][]byte) (keys []int, timeout time.Duration, fault string)
}

// Has reports whether the command has a flag.
func (c *Command) Has(flag string) bool {
	for rest, word := c.Flags, ""; rest != ""; {
		word, rest, _ = strings.Cut(rest, " ")
		if word == flag {
			return true
		}
	}
	return false
}

// Reads reports whether the command never changes anything.
func (c *Command) Reads() bool { return c.Has("readonly") }

// takes reports whether a command may have n arguments, including its name.
func (c *Command) takes(n int) bool {
	if c.Arity < 0 {
		return n >= -c.Arity
	}
	return n == c.Arity
}

// KeysOf returns the positions of the keys in a command's arguments. It returns false if the arguments are
// wrong, so that running the command will give an error.
func (c *Command) KeysOf(args [][]byte) ([]int, bool) {
	if c.FindKeys != nil {
		return c.FindKeys(args)
	}
	first, last, step := c.Keys[0], c.Keys[1], c.Keys[2]
	if first == 0 {
		return nil, true
	}
	if last < 0 {
		last += len(args)
	}
	var at []int
	for i := first; i <= last; i += step {
		if i >= len(args) {
			return nil, false
		}
		at = append(at, i)
	}
	return at, true
}

// All returns all commands, in the order of the table.
func All() []*Command { return table.all }

var table = newTable()

type commandTable struct {
	byName map[string]*Command
	all    []*Command
}

func newTable() commandTable {
	t := commandTable{byName: map[string]*Command{Sweep: sweepRow()}}
	for _, rows := range [][]*Command{
		stringRows(),
		bitRows(),
		hyperLogLogRows(),
		keyRows(),
		hashRows(), hashExpiryRows(),
		listRows(),
		setRows(),
		streamRows(),
		zsetRows(),
		geoRows(),
		publishRows(),
		allKeysRows(),
		scriptingRows(),
	} {
		for _, c := range rows {
			t.all = append(t.all, c)
			t.byName[c.Name] = c
		}
	}
	return t
}

// family is a group of commands. Its rows have the group in common.
type family string

func (f family) row(name string, arity int, flags string, keys [3]int, since, summary string, run func(*Call)) *Command {
	return row(string(f), name, arity, flags, keys, since, summary, run)
}

// row returns a row of a family. keys are those of Command.Keys.
func row(group, name string, arity int, flags string, keys [3]int, since, summary string, run func(*Call)) *Command {
	c := &Command{Name: name, Arity: arity, Flags: flags, Keys: keys, Group: group, Since: since, Summary: summary, Run: run}
	c.Categories = categoriesOf(group, c)
	return c
}

// Positions of keys.
var (
	oneKey   = [3]int{1, 1, 1}
	twoKeys  = [3]int{1, 2, 1}
	allKeys  = [3]int{1, -1, 1}
	keyPairs = [3]int{1, -1, 2}
	noKeys   = [3]int{}
)

// categoriesOf are the ACL categories of a command, in the order of Redis.
func categoriesOf(group string, c *Command) string {
	var words []string
	add := func(condition bool, word string) {
		if condition {
			words = append(words, word)
		}
	}
	add(group == "generic", "@keyspace")
	add(c.Has("readonly"), "@read")
	add(c.Has("write"), "@write")
	add(group != "generic", "@"+strings.ReplaceAll(group, "-", ""))
	add(c.Has("fast"), "@fast")
	add(!c.Has("fast"), "@slow")
	add(c.Has("blocking"), "@blocking")
	return strings.Join(words, " ")
}

// argBytes is what an argument takes in memory besides its bytes.
const argBytes = 24

// nameBytesMax is longer than the name of any command.
const nameBytesMax = 32

// Find returns the command that arguments call, nil if there is none. If the command has subcommands, it
// returns the one that the second argument names.
func Find(args [][]byte) *Command {
	c := named(args[0])
	if c == nil || len(c.Subs) == 0 || len(args) < 2 {
		return c
	}
	name := lower(args[1])
	for _, s := range c.Subs {
		if s.Name[len(c.Name)+1:] == name {
			return s
		}
	}
	return nil
}

// named returns the command with a name, in any case, nil if there is none.
func named(name []byte) *Command {
	var space [nameBytesMax]byte
	if len(name) > len(space) {
		return nil
	}
	for i, b := range name {
		if 'A' <= b && b <= 'Z' {
			b += 'a' - 'A'
		}
		space[i] = b
	}
	return table.byName[string(space[:len(name)])]
}

func lower(name []byte) string {
	if len(name) > nameBytesMax {
		return ""
	}
	return strings.ToLower(string(name))
}

// Run runs a command and returns its reply. The command may have changed keys only if the reply is not an
// error.
func Run(env *Env, args [][]byte) reply.Reply {
	c := Find(args)
	switch {
	case c == nil && named(args[0]) != nil:
		return unknownSubcommand(named(args[0]), args[1])
	case c == nil:
		return reply.Error("ERR unknown command '" + string(args[0]) + "'")
	case !c.takes(len(args)) || c.Run == nil:
		return reply.Error("ERR wrong number of arguments for '" + c.Name + "' command")
	}
	if env.Rights != nil {
		if fault := env.Rights.Begin(env.Space.Database(), args); fault != "" {
			return reply.Error(fault)
		}
	}
	for _, arg := range args { // what collections and replies keep of them has a limit, too
		env.Space.Work(argBytes + len(arg))
		env.Space.Handles(len(arg))
	}
	call := Call{Env: env, command: c, args: args}
	c.Run(&call)
	env.Space.Work(call.reply.Bytes()) // transactions and scripts keep all replies
	env.Space.Handles(len(call.reply.Data))
	return call.reply
}
