package commands

import (
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// scriptingRows are the commands that run scripts, which package script does, and small commands that scripts
// call. Clients get the latter from package resp.
func scriptingRows() []*Command {
	row := func(group, name string, arity int, flags, since, summary string, run func(*Call)) *Command {
		c := row(group, name, arity, flags, noKeys, since, summary, run)
		c.Categories = categoryOfSpeed(c) + " @" + group
		return c
	}
	eval := func(name, flags, since, summary string) *Command {
		c := row("scripting", name, -3, flags+"noscript stale skip_monitor no_mandatory_keys movablekeys", since, summary, nil)
		c.FindKeys = countedKeys(2)
		return c
	}
	sub := func(name string, arity int, flags, since, summary string) *Command {
		return row("scripting", "script|"+name, arity, flags, since, summary, nil)
	}
	script := row("scripting", "script", -2, "", "2.6.0", "Keep scripts", nil)
	script.Categories = "@slow"
	script.Subs = []*Command{
		sub("load", 3, "noscript stale", "2.6.0", "Keep a script, and reply its SHA1"),
		sub("exists", -3, "noscript", "2.6.0", "Tell which scripts are kept"),
		sub("flush", -2, "noscript", "2.6.0", "Forget all scripts"),
		sub("kill", 2, "noscript allow_busy", "2.6.0", "End the script that runs"),
		sub("help", 2, "loading stale", "5.0.0", "List the subcommands"),
	}
	time := row("server", "time", 1, "loading stale fast", "2.6.0", "The time by which keys expire", runTime)
	time.Categories = "@fast"
	usage := row("server", "memory|usage", -3, "readonly", "4.0.0", "Estimate the bytes that a key takes", runMemoryUsage)
	usage.Keys, usage.Categories = [3]int{2, 2, 1}, "@read @slow"
	memory := row("server", "memory", -2, "", "4.0.0", "Read how much memory is used", nil)
	memory.Categories, memory.Subs = "@slow", []*Command{usage}
	return []*Command{
		eval("eval", "", "2.6.0", "Run a Lua script"),
		eval("evalsha", "", "2.6.0", "Run a script that is kept"),
		eval("eval_ro", "readonly ", "7.0.0", "Run a Lua script that only reads"),
		eval("evalsha_ro", "readonly ", "7.0.0", "Run a script that is kept and only reads"),
		script, time, memory,
		row("connection", "echo", 2, "loading stale fast", "1.0.0", "Answer what is given", func(c *Call) { c.answer(reply.Bulk(c.arg(1))) }),
		row("connection", "ping", -1, "fast", "1.0.0", "Answer PONG or what is given", runPing),
		row("connection", "select", 2, "loading stale fast", "1.0.0", "Choose a database", runSelect),
	}
}

func categoryOfSpeed(c *Command) string {
	if c.Has("fast") {
		return "@fast"
	}
	return "@slow"
}

func runTime(c *Call) {
	now := c.Space.Now() * 1000
	if c.Time != nil {
		now = c.Time()
	}
	c.answer(ReplyTime(now))
}

// ReplyTime is the reply of TIME for unix microseconds.
func ReplyTime(now int64) reply.Reply {
	return reply.Array(reply.Text(strconv.FormatInt(now/1e6, 10)), reply.Text(strconv.FormatInt(now%1e6, 10)))
}

func runPing(c *Call) {
	switch len(c.args) {
	case 1:
		c.answer(reply.Status("PONG"))
	case 2:
		c.answer(reply.Bulk(c.arg(1)))
	default:
		c.failArity()
	}
}

func runSelect(c *Call) {
	db := c.database(1)
	c.Space.Select(db)
	c.answer(reply.OK())
}

// KeyOverhead is about what a key takes on disk beside its name and value.
const KeyOverhead = 48

// runMemoryUsage answers the same for any number of samples.
func runMemoryUsage(c *Call) {
	for i := 3; i < len(c.args); i += 2 {
		if !c.is(i, "samples") || i+1 == len(c.args) || c.int(i+1) < 0 {
			c.fail(errSyntax)
		}
	}
	if k := c.key(2); !k.Exists() {
		c.answer(reply.Null())
	} else {
		c.answerInt(KeyOverhead + len(k.Name()) + k.Size())
	}
}
