package commands

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// Errors of ranges.
const (
	errNotScore      = "ERR min or max is not a float"
	errNotLex        = "ERR min or max not valid string range item"
	errLimitOfRanks  = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
	errScoresOfNames = "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
)

// order is what the ends of a range refer to.
type order int

const (
	byRank order = iota
	byScore
	byLex
)

// zrange finds a range in a sorted set: the members from one rank up to another, which does not belong to it.
// The range is empty if to is not behind from.
type zrange func(z *keyspace.ZSet) (from, to int)

// zrange parses a range. Its lower and its upper end are the arguments min and max.
func (c *Call) zrange(by order, min, max int) zrange {
	switch by {
	case byScore:
		return c.scoreRange(c.arg(min), c.arg(max))
	case byLex:
		return c.lexRange(c.arg(min), c.arg(max))
	}
	ranks := c.span(min)
	return func(z *keyspace.ZSet) (from, to int) { return ranks.of(z.Len()) }
}

func (c *Call) scoreRange(min, max []byte) zrange {
	low, lowOpen, ok1 := parseScoreEnd(min)
	high, highOpen, ok2 := parseScoreEnd(max)
	if !ok1 || !ok2 {
		c.fail(errNotScore)
	}
	return func(z *keyspace.ZSet) (from, to int) {
		from = z.Seek(func(_ []byte, score float64) bool { return score < low || lowOpen && score == low })
		to = z.Seek(func(_ []byte, score float64) bool { return score < high || !highOpen && score == high })
		return from, to
	}
}

// parseScoreEnd parses the end of a range of scores. open means that the score itself does not belong to it.
func parseScoreEnd(b []byte) (score float64, open, ok bool) {
	if len(b) > 0 && b[0] == '(' {
		b, open = b[1:], true
	}
	score, ok = parseBound(b)
	return score, open, ok
}

func (c *Call) lexRange(min, max []byte) zrange {
	low, ok1 := parseLexEnd(min)
	high, ok2 := parseLexEnd(max)
	if !ok1 || !ok2 {
		c.fail(errNotLex)
	}
	return func(z *keyspace.ZSet) (from, to int) {
		from = z.Seek(func(name []byte, _ float64) bool { return low.after(name) || low.open && low.is(name) })
		to = z.Seek(func(name []byte, _ float64) bool { return high.after(name) || !high.open && high.is(name) })
		return from, to
	}
}

// lexEnd is the end of a range of names.
type lexEnd struct {
	side int // -1 is before all names, 1 behind them
	name []byte
	open bool // name itself does not belong to the range
}

func parseLexEnd(b []byte) (end lexEnd, ok bool) {
	switch {
	case len(b) == 0:
		return end, false
	case b[0] == '[', b[0] == '(':
		return lexEnd{name: b[1:], open: b[0] == '('}, true
	case b[0] == '-':
		return lexEnd{side: -1}, len(b) == 1 || b[1] == 0 // Redis reads up to a zero
	case b[0] == '+':
		return lexEnd{side: 1}, len(b) == 1 || b[1] == 0
	}
	return end, false
}

func (e *lexEnd) after(name []byte) bool {
	return e.side > 0 || e.side == 0 && bytes.Compare(name, e.name) < 0
}

func (e *lexEnd) is(name []byte) bool { return e.side == 0 && string(name) == string(e.name) }
