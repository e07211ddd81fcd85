package commands

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// family maps the catalog names of related commands to their functions.
type family map[string]func(*Call)

func families() []family {
	return []family{
		stringFamily(), bitFamily(), hyperLogLogFamily(), hyperLogLogDebugFamily(),
		keyFamily(), objectFamily(), sortFamily(), dumpFamily(), allKeysFamily(),
		hashFamily(), hashExpiryFamily(),
		listFamily(), listMoveFamily(),
		setFamily(), setAlgebraFamily(),
		streamFamily(), groupFamily(), infoFamily(),
		zsetFamily(), zrangeFamily(), zalgebraFamily(), zpopFamily(), geoFamily(),
		publishFamily(), scriptingFamily(),
	}
}

// functions holds the function of each command, indexed by catalog.Entry.ID.
var functions = functionsByID(families())

func functionsByID(families []family) []func(*Call) {
	// The extra slot is for the internal command that removes the expired fields of a hash; see catalog.Sweep.
	byID := make([]func(*Call), len(catalog.All())+1)
	for _, f := range families {
		for name, run := range f {
			e := catalog.FindAtLeader(bytes.Split([]byte(name), []byte("|")))
			if e == nil {
				panic("commands: " + name + " has a function, but the catalog does not have it as a command of the leader")
			}
			byID[e.ID] = run
		}
	}
	return byID
}

// blocking wraps a blocking command, so that its timeout and other arguments are validated before it runs.
func blocking(run func(*Call)) func(*Call) {
	return func(c *Call) {
		if _, _, fault := c.entry.Blocks(c.args); fault != "" {
			c.fail(fault)
			return
		}
		run(c)
	}
}

// argBytes is the memory overhead of an argument: the size of a slice header.
const argBytes = 24

// Run runs a command and returns its reply. If the reply is an error, the command has changed nothing.
func Run(env *Env, args [][]byte) reply.Reply {
	entry := catalog.FindAtLeader(args)
	switch {
	case entry == nil && catalog.FindAtLeader(args[:1]) != nil:
		return unknownSubcommand(catalog.FindAtLeader(args[:1]), args[1])
	case entry == nil:
		return reply.Error("ERR unknown command '" + string(args[0]) + "'")
	case !entry.Takes(len(args)) || !entry.Runs:
		return reply.Error("ERR wrong number of arguments for '" + entry.Name + "' command")
	}
	if env.Rights != nil {
		if fault := env.Rights.Begin(env.Space.Database(), args); fault != "" {
			return reply.Error(fault)
		}
	}
	// Charge for the arguments, because collections and replies may retain them.
	for _, arg := range args {
		env.Space.Work(argBytes + len(arg))
		env.Space.Handles(len(arg))
	}
	call := Call{Env: env, entry: entry, args: args}
	functions[entry.ID](&call)
	// Charge for the reply, because transactions and scripts retain all replies.
	env.Space.Work(call.reply.Bytes())
	if call.reply.Kind == reply.KindBulk {
		env.Space.Handles(len(call.reply.Data))
	}
	return call.reply
}
