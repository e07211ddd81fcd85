package commands

import (
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// scriptingFamily returns small utility commands for use in scripts. Direct calls are handled by package resp.
func scriptingFamily() family {
	return family{
		"time":         runTime,
		"memory|usage": runMemoryUsage,
		"echo":         func(c *Call) { c.answer(reply.Bulk(c.arg(1))) },
		"ping":         runPing,
		"select":       runSelect,
	}
}

func runTime(c *Call) {
	now := c.Space.Now() * 1000
	if c.Time != nil {
		now = c.Time()
	}
	c.answer(ReplyTime(now))
}

// ReplyTime formats a time in unix microseconds as the reply of TIME.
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
	db := c.databaseArg(1)
	c.Space.Select(db)
	c.answer(reply.OK())
}

// KeyOverhead estimates the bytes that a key takes on disk, in addition to its name and value.
const KeyOverhead = 48

// runMemoryUsage validates the option SAMPLES, but ignores its value.
func runMemoryUsage(c *Call) {
	for i := 3; i < len(c.args); i += 2 {
		if !c.argIs(i, "samples") || i+1 == len(c.args) || c.intArg(i+1) < 0 {
			c.fail(errSyntax)
		}
	}
	if k := c.key(2); !k.Exists() {
		c.answer(reply.Null())
	} else {
		c.answerInt(KeyOverhead + len(k.Name()) + k.Size())
	}
}
