package commands

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// The errors for invalid ranges.
const (
	errNotScore      = "ERR min or max is not a float"
	errNotLex        = "ERR min or max not valid string range item"
	errLimitOfRanks  = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
	errScoresOfNames = "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
)

// order says whether the bounds of a range are ranks, scores or names.
type order int

const (
	byRank order = iota
	byScore
	byLex
)

// zrange resolves a parsed range to the ranks [from, to) of a sorted set. The range is empty if to <= from.
type zrange func(z *keyspace.ZSet) (from, to int)

// zrange parses a range. min and max are the indexes of the arguments with its bounds.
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

// parseScoreEnd parses one bound of a score range. open is true if the bound is exclusive.
func parseScoreEnd(b []byte) (score float64, open, ok bool) {
	if len(b) > 0 && b[0] == '(' {
		b = b[1:]
		open = true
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

// lexEnd is one bound of a lexicographic range.
type lexEnd struct {
	// side is -1 for "-", which sorts before all names, 1 for "+", which sorts after them, and 0 for a name.
	side int
	name []byte
	// open is true if the bound is exclusive.
	open bool
}

func parseLexEnd(b []byte) (end lexEnd, ok bool) {
	switch {
	case len(b) == 0:
		return end, false
	case b[0] == '[', b[0] == '(':
		return lexEnd{name: b[1:], open: b[0] == '('}, true
	case b[0] == '-':
		// Redis ignores everything after a zero byte.
		return lexEnd{side: -1}, len(b) == 1 || b[1] == 0
	case b[0] == '+':
		return lexEnd{side: 1}, len(b) == 1 || b[1] == 0
	}
	return end, false
}

func (e *lexEnd) after(name []byte) bool {
	return e.side > 0 || e.side == 0 && bytes.Compare(name, e.name) < 0
}

func (e *lexEnd) is(name []byte) bool { return e.side == 0 && string(name) == string(e.name) }
