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
	// hasCount is true if COUNT was given, which makes the reply an array.
	hasCount bool
	// maxLen limits the number of elements to compare. 0 means unlimited.
	maxLen int64
}

func runLPos(c *Call) {
	options := c.lposOptions()
	l := c.list(1)
	start := 0
	rank := options.rank
	if rank < 0 {
		start = l.Len() - 1
		rank = -rank
	}
	positions := c.newReplyList()
	comparedCount, matchCount := int64(0), int64(0)
	l.Each(start, options.rank < 0, func(i int, item []byte) bool {
		if bytes.Equal(item, c.arg(2)) {
			matchCount++
			if matchCount >= rank {
				positions.add(reply.Int(int64(i)))
			}
		}
		comparedCount++
		return comparedCount != options.maxLen && positions.wantsMore(options.count)
	})
	switch {
	case options.hasCount:
		c.answer(positions.array())
	case positions.Len() == 0:
		c.answer(reply.Null())
	default:
		c.answer(positions.array().Elems[0])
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
		case c.argIs(i, "rank"):
			o.rank = c.intArg(i + 1)
			if o.rank == 0 {
				c.fail("ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use " +
					"negative to start from the end of the list")
			}
		case c.argIs(i, "count"):
			o.hasCount = true
			o.count = c.nonNegativeArg(i+1, "ERR COUNT can't be negative")
		case c.argIs(i, "maxlen"):
			o.maxLen = c.nonNegativeArg(i+1, "ERR MAXLEN can't be negative")
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

// nonNegativeArg parses argument i as a non-negative integer. If it is invalid, the call fails with errorReply.
func (c *Call) nonNegativeArg(i int, errorReply string) int64 {
	n := c.parseInt(c.arg(i), errorReply)
	if n < 0 {
		c.fail(errorReply)
		return 0
	}
	return n
}
