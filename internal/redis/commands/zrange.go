package commands

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// The errors for invalid ranges.
const (
	errNotScore       = "ERR min or max is not a float"
	errNotLex         = "ERR min or max not valid string range item"
	errLimitWithRanks = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
	errScoresWithLex  = "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
)

// rangeKind says whether the bounds of a range are ranks, scores or names.
type rangeKind int

const (
	byRank rangeKind = iota
	byScore
	byLex
)

// zrange resolves a parsed range to the ranks [from, to) of a sorted set. The range is empty if to <= from.
type zrange func(z *keyspace.ZSet) (from, to int)

// zrange parses a range. minArg and maxArg are the indexes of the arguments with its bounds.
func (c *Call) zrange(kind rangeKind, minArg, maxArg int) zrange {
	switch kind {
	case byScore:
		return c.scoreRange(c.arg(minArg), c.arg(maxArg))
	case byLex:
		return c.lexRange(c.arg(minArg), c.arg(maxArg))
	}
	ranks := c.indexRangeArg(minArg)
	return func(z *keyspace.ZSet) (from, to int) { return ranks.resolve(z.Len()) }
}

func (c *Call) scoreRange(min, max []byte) zrange {
	low, lowExclusive, ok1 := parseScoreBound(min)
	high, highExclusive, ok2 := parseScoreBound(max)
	if !ok1 || !ok2 {
		c.fail(errNotScore)
	}
	return func(z *keyspace.ZSet) (from, to int) {
		from = z.Seek(func(_ []byte, score float64) bool { return score < low || (lowExclusive && score == low) })
		to = z.Seek(func(_ []byte, score float64) bool { return score < high || (!highExclusive && score == high) })
		return from, to
	}
}

// parseScoreBound parses one bound of a score range. A leading "(" makes it exclusive.
func parseScoreBound(b []byte) (score float64, exclusive, ok bool) {
	if len(b) > 0 && b[0] == '(' {
		b = b[1:]
		exclusive = true
	}
	score, ok = parseBound(b)
	return score, exclusive, ok
}

func (c *Call) lexRange(min, max []byte) zrange {
	low, ok1 := parseLexBound(min)
	high, ok2 := parseLexBound(max)
	if !ok1 || !ok2 {
		c.fail(errNotLex)
	}
	return func(z *keyspace.ZSet) (from, to int) {
		from = z.Seek(func(name []byte, _ float64) bool { return low.isAfter(name) || (low.exclusive && low.equals(name)) })
		to = z.Seek(func(name []byte, _ float64) bool { return high.isAfter(name) || (!high.exclusive && high.equals(name)) })
		return from, to
	}
}

// lexBound is one bound of a lexicographic range.
type lexBound struct {
	// side is -1 for "-", which sorts before all names, 1 for "+", which sorts after them, and 0 for a name.
	side int
	name []byte
	// exclusive is true if the range does not include name itself.
	exclusive bool
}

func parseLexBound(b []byte) (bound lexBound, ok bool) {
	switch {
	case len(b) == 0:
		return bound, false
	case b[0] == '[', b[0] == '(':
		return lexBound{name: b[1:], exclusive: b[0] == '('}, true
	case b[0] == '-':
		// Redis ignores everything after a zero byte.
		return lexBound{side: -1}, len(b) == 1 || b[1] == 0
	case b[0] == '+':
		return lexBound{side: 1}, len(b) == 1 || b[1] == 0
	}
	return bound, false
}

func (e *lexBound) isAfter(name []byte) bool {
	if e.side != 0 {
		return e.side > 0
	}
	return bytes.Compare(name, e.name) < 0
}

func (e *lexBound) equals(name []byte) bool { return e.side == 0 && string(name) == string(e.name) }
