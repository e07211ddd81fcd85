package commands

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// lposOptions are the options of LPOS.
type lposOptions struct {
	// rank selects the first match to return, counting from 1. A negative rank searches from the end.
	rank int64
	// count limits the number of matches to return. 0 means unlimited.
	count int64
	// counted is true if COUNT was given, which makes the reply an array.
	counted bool
	// maxLen limits the number of elements to compare. 0 means unlimited.
	maxLen int64
}

func runLPos(c *Call) {
	options := c.lposOptions()
	l := c.list(1)
	from := 0
	rank := options.rank
	if rank < 0 {
		from = l.Len() - 1
		rank = -rank
	}
	found := c.replies()
	looked, matches := int64(0), int64(0)
	l.Each(from, options.rank < 0, func(i int, item []byte) bool {
		if bytes.Equal(item, c.arg(2)) {
			matches++
			if matches >= rank {
				found.add(reply.Int(int64(i)))
			}
		}
		looked++
		return looked != options.maxLen && found.wantsMore(options.count)
	})
	switch {
	case options.counted:
		c.answer(found.array())
	case found.Len() == 0:
		c.answer(reply.Null())
	default:
		c.answer(found.array().Elems[0])
	}
}

func (c *Call) lposOptions() lposOptions {
	o := lposOptions{rank: 1, count: 1}
	for i := 3; i < len(c.args); i += 2 {
		if i+1 == len(c.args) {
			c.fail(errSyntax)
			break
		}
		switch {
		case c.is(i, "rank"):
			o.rank = c.int(i + 1)
			if o.rank == 0 {
				c.fail("ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use " +
					"negative to start from the end of the list")
			}
		case c.is(i, "count"):
			o.counted = true
			o.count = c.notNegative(i+1, "ERR COUNT can't be negative")
		case c.is(i, "maxlen"):
			o.maxLen = c.notNegative(i+1, "ERR MAXLEN can't be negative")
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

// notNegative parses argument i as a non-negative integer. If it is invalid, the call fails with err.
func (c *Call) notNegative(i int, err string) int64 {
	n := c.toInt(c.arg(i), err)
	if n < 0 {
		c.fail(err)
		return 0
	}
	return n
}
