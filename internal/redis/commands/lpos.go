package commands

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// lposOptions are the options of LPOS.
type lposOptions struct {
	rank    int64 // of the first match that counts, negative from the end
	count   int64 // of matches, 0 for all
	counted bool  // COUNT is given, so the reply is an array
	looks   int64 // at how many elements it looks, 0 for all
}

func runLPos(c *Call) {
	options, l := c.lposOptions(), c.list(1)
	from, rank := 0, options.rank
	if rank < 0 {
		from, rank = l.Len()-1, -rank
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
		return looked != options.looks && found.lacks(options.count)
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
			o.looks = c.notNegative(i+1, "ERR MAXLEN can't be negative")
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

// notNegative parses argument i. If it is not an integer, or negative, the call fails with that error.
func (c *Call) notNegative(i int, err string) int64 {
	n := c.toInt(c.arg(i), err)
	if n < 0 {
		c.fail(err)
		return 0
	}
	return n
}
