package commands

import (
	"cmp"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

func setFamily() family {
	return family{
		"sadd":        runSAdd,
		"srem":        runSRem,
		"sismember":   runSIsMember,
		"smismember":  runSMIsMember,
		"scard":       runSCard,
		"smembers":    runSMembers,
		"spop":        runSPop,
		"srandmember": runSRandMember,
		"smove":       runSMove,
		"sscan":       runSScan,
	}
}

func membersOf(s *keyspace.Set) [][]byte {
	members := make([][]byte, 0, initialCap(s.Len()))
	s.Each(func(m []byte) bool {
		members = append(members, m)
		return true
	})
	return members
}

// sortIfIntegers sorts the members of a reply by value, in place, if they are few and all integers. Redis keeps such a set
// in that order. It promises none, but applications and their tests have come to expect it of sets of IDs.
func sortIfIntegers(members [][]byte) [][]byte {
	isNoInteger := func(member []byte) bool {
		_, isInteger := syntax.ParseInt(member)
		return !isInteger
	}
	if len(members) > setCompactMax || slices.ContainsFunc(members, isNoInteger) {
		return members
	}
	slices.SortFunc(members, func(a, b []byte) int {
		x, _ := syntax.ParseInt(a)
		y, _ := syntax.ParseInt(b)
		return cmp.Compare(x, y)
	})
	return members
}

// sample returns n random members, or all if there are fewer.
func (c *Call) sample(s *keyspace.Set, n int) (members [][]byte) {
	s.Sample(c.Random, n, func(m []byte) { members = append(members, m) })
	return members
}

func runSAdd(c *Call) { c.answerInt(c.countTrue(c.set(1).Add)) }
func runSRem(c *Call) { c.answerInt(c.countTrue(c.set(1).Remove)) }

// countTrue calls the operation for each argument after the key, and returns the number of true results.
func (c *Call) countTrue(operation func(arg []byte) bool) (n int) {
	for i := 2; i < len(c.args) && !c.Space.Stopped(); i++ {
		if operation(c.arg(i)) {
			n++
		}
	}
	return n
}

func runSIsMember(c *Call) { c.answerBool(c.set(1).Has(c.arg(2))) }

func runSMIsMember(c *Call) {
	s := c.set(1)
	c.answerEach(c.args[2:], func(member []byte) reply.Reply { return reply.Bool(s.Has(member)) })
}

func runSCard(c *Call) { c.answerInt(c.set(1).Len()) }
func runSMembers(c *Call) {
	if s := c.set(1); !c.mustRunAlone(s.Len()) {
		c.answer(reply.BulkSet(sortIfIntegers(membersOf(s))))
	}
}

func runSPop(c *Call) {
	n := int64(1)
	hasCount := len(c.args) > 2
	if len(c.args) > 3 {
		c.fail(errSyntax)
		return
	}
	if hasCount {
		n = c.nonNegativeArg(2, errNotPositive)
	}
	s := c.set(1)
	popped := s.Pop(c.Random, int(min(n, math.MaxInt)))
	if s.Len() == 0 {
		sortIfIntegers(popped)
	}
	if hasCount {
		c.answer(reply.BulkSet(popped))
	} else {
		c.answer(firstOf(popped))
	}
}

// firstOf returns the first member as a reply, or null if there is none.
func firstOf(members [][]byte) reply.Reply {
	if len(members) == 0 {
		return reply.Null()
	}
	return reply.Bulk(members[0])
}

func runSRandMember(c *Call) {
	if len(c.args) == 2 {
		c.answer(firstOf(c.sample(c.set(1), 1)))
		return
	}
	if len(c.args) > 3 {
		c.fail(errSyntax)
		return
	}
	n, _ := c.randomCount("")
	s := c.set(1)
	if n >= s.Len() {
		c.answer(reply.Bulks(sortIfIntegers(membersOf(s))))
		return
	}
	if n >= 0 {
		c.answer(reply.Bulks(c.sample(s, n)))
		return
	}
	members := membersOf(s)
	var picked [][]byte
	c.drawWithRepeats(n, len(members), func() (bytes int) {
		member := members[c.Random.IntN(len(members))]
		picked = append(picked, member)
		return len(member)
	})
	c.answer(reply.Bulks(picked))
}

func runSMove(c *Call) {
	c.answerBool(false)
	src := c.set(1)
	// Redis does not check the destination's type if the source is empty.
	if src.Len() == 0 {
		return
	}
	dst := c.set(2)
	if c.failed() || !src.Has(c.arg(3)) {
		return
	}
	if c.key(1) != c.key(2) {
		src.Remove(c.arg(3))
		dst.Add(c.arg(3))
	}
	c.answerBool(true)
}

func runSScan(c *Call) {
	c.scan(keyspace.KindSet, func(k *keyspace.Key, cursor uint64, count int, add func(name []byte, values ...[]byte)) uint64 {
		var page [][]byte
		next := k.Set().Scan(cursor, count, func(member []byte) { page = append(page, member) })
		for _, member := range sortIfIntegers(page) {
			add(member)
		}
		return next
	})
}
