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
func (c *Call) popEnd(z *keyspace.ZSet, n int, highest bool) *zmembers {
	members := new(zmembers)
	n = min(n, z.Len())
	if n <= 0 {
		return members
	}
	defer c.Space.Frees(n * poppedBytes)
	if !c.Space.MayBuild(n * poppedBytes) {
		return members
	}
	first, from := 0, 0
	if highest {
		first = z.Len() - 1
		from = z.Len() - n
	}
	z.Each(first, highest, func(name []byte, score float64) bool {
		members.add(name, score)
		return len(members.names) < n
	})
	z.RemoveSpan(from, n)
	return members
}

func runZPop(c *Call) {
	if len(c.args) > 3 {
		c.fail(errSyntax)
		return
	}
	n := 1
	counted := len(c.args) == 3
	if counted {
		n = int(c.notNegative(2, errNotPositive))
	}
	members := c.popEnd(c.zset(1), n, c.command.Name == "zpopmax")
	if counted {
		c.answerMembers(members, true)
		return
	}
	c.answer(c.flat(members).array())
}

// runBZPop implements BZPOPMIN and BZPOPMAX.
func runBZPop(c *Call) {
	keys, _, _ := c.command.Blocks(c.args)
	c.answer(reply.NullArray())
	if z, key, ok := firstNonEmpty(c, keys, (*Call).zset); ok {
		c.answer(c.flat(c.popEnd(z, 1, c.command.Name == "bzpopmax"), reply.Bulk(key)).array())
	}
}

// runZMPop implements ZMPOP and BZMPOP.
func runZMPop(c *Call) {
	counted := 1
	if c.command.Name == "bzmpop" {
		counted = 2
	}
	p, fault := syntax.ParseMultiPop(c.args, counted, "min", "max")
	if fault != "" {
		c.fail(fault)
		return
	}
	c.answer(reply.NullArray())
	if z, key, ok := firstNonEmpty(c, p.Keys, (*Call).zset); ok {
		c.answer(reply.Array(reply.Bulk(key), c.nested(c.popEnd(z, p.Count, p.Last))))
	}
}

// poppedBytes estimates the extra memory for removing a member, which must also be removed from the set's second tree.
const poppedBytes = 96
