package commands

import (
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// scriptingFamily has small commands that scripts call. Clients get them from package resp.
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
