package commands

import (
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

func zpopFamily() family {
	return family{
		"zmpop":    runZMPop,
		"bzmpop":   blocking(runZMPop),
		"zpopmin":  runZPop,
		"zpopmax":  runZPop,
		"bzpopmin": blocking(runBZPop),
		"bzpopmax": blocking(runBZPop),
	}
}

// popEnd removes up to n members with the lowest or the highest scores, and returns them.
func (c *Call) popEnd(z *keyspace.ZSet, n int, fromHighest bool) *zmembers {
	members := new(zmembers)
	n = min(n, z.Len())
	if n <= 0 {
		return members
	}
	defer c.Space.Frees(n * popOverheadBytes)
	if !c.Space.MayBuild(n * popOverheadBytes) {
		return members
	}
	visitFrom, removeFrom := 0, 0
	if fromHighest {
		visitFrom = z.Len() - 1
		removeFrom = z.Len() - n
	}
	z.Each(visitFrom, fromHighest, func(name []byte, score float64) bool {
		members.add(name, score)
		return len(members.names) < n
	})
	z.RemoveSpan(removeFrom, n)
	return members
}

func runZPop(c *Call) {
	if len(c.args) > 3 {
		c.fail(errSyntax)
		return
	}
	n := 1
	hasCount := len(c.args) == 3
	if hasCount {
		n = int(c.nonNegativeArg(2, errNotPositive))
	}
	members := c.popEnd(c.zset(1), n, c.entry.Name == "zpopmax")
	if hasCount {
		c.answerMembers(members, true /* withScores */)
		return
	}
	c.answer(c.flatReplies(members).array())
}

// runBZPop implements BZPOPMIN and BZPOPMAX.
func runBZPop(c *Call) {
	keys, _, _ := c.entry.Blocks(c.args)
	c.answer(reply.NullArray())
	if z, key, ok := firstNonEmpty(c, keys, (*Call).zset); ok {
		c.answer(c.flatReplies(c.popEnd(z, 1, c.entry.Name == "bzpopmax"), reply.Bulk(key)).array())
	}
}

// runZMPop implements ZMPOP and BZMPOP.
func runZMPop(c *Call) {
	countArg := 1
	if c.entry.Name == "bzmpop" {
		countArg = 2
	}
	p, fault := syntax.ParseMultiPop(c.args, countArg, "min", "max")
	if fault != "" {
		c.fail(fault)
		return
	}
	c.answer(reply.NullArray())
	if z, key, ok := firstNonEmpty(c, p.Keys, (*Call).zset); ok {
		c.answer(reply.Array(reply.Bulk(key), c.nestedReply(c.popEnd(z, p.Count, p.FromEnd))))
	}
}

// popOverheadBytes estimates the extra memory for removing a member, which a large sorted set must also remove from its
// index by name.
const popOverheadBytes = 96
