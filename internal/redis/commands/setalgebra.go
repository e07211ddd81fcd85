package commands

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// setAlgebraFamily returns the commands that combine sets.
func setAlgebraFamily() family {
	return family{
		"sintercard":  runSInterCard,
		"sinter":      runCombine(intersect),
		"sunion":      runCombine(union),
		"sdiff":       runCombine(subtract),
		"sinterstore": runCombineStore(intersect),
		"sunionstore": runCombineStore(union),
		"sdiffstore":  runCombineStore(subtract),
	}
}

// setOperation computes the intersection, union or difference of one or more sets.
type setOperation func(space *keyspace.Space, sets []*keyspace.Set) [][]byte

func runCombine(operation setOperation) func(*Call) {
	return func(c *Call) {
		c.answer(reply.BulkSet(sortIfIntegers(operation(c.Space, c.sets(1, len(c.args))))))
	}
}

func runCombineStore(operation setOperation) func(*Call) {
	return func(c *Call) {
		members := operation(c.Space, c.sets(2, len(c.args)))
		c.key(1).Delete()
		dst := c.set(1)
		for i := 0; i < len(members) && !c.Space.Stopped(); i++ {
			dst.Add(members[i])
		}
		c.answerInt(len(members))
	}
}

// sets returns the sets that the arguments c.args[from:to] name.
func (c *Call) sets(from, to int) (sets []*keyspace.Set) {
	for i := from; i < to; i++ {
		s := c.set(i)
		sets = append(sets, s)
		// Charge for each argument, because the same set may be named many times.
		c.Space.Work(s.Len())
		if c.Space.Stopped() {
			// The result will be discarded, so keep the remaining work small.
			return sets[:1]
		}
	}
	return sets
}

func intersect(_ *keyspace.Space, sets []*keyspace.Set) (members [][]byte) {
	eachCommon(sets, func(m []byte) bool {
		members = append(members, m)
		return true
	})
	return members
}

// eachCommon visits the members that all sets have, until visit returns false.
func eachCommon(sets []*keyspace.Set, visit func(member []byte) bool) {
	slices.SortFunc(sets, func(a, b *keyspace.Set) int { return cmp.Compare(a.Len(), b.Len()) })
	sets[0].Each(func(m []byte) bool {
		for _, s := range sets[1:] {
			if !s.Has(m) {
				return true
			}
		}
		return visit(m)
	})
}

// mapEntryBytes estimates the memory of a member in a Go map, excluding its name.
const mapEntryBytes = 40

func union(space *keyspace.Space, sets []*keyspace.Set) (members [][]byte) {
	seen := make(map[string]struct{})
	defer func() { space.Frees(mapEntryBytes * len(seen)) }()
	for _, s := range sets {
		s.Each(func(m []byte) bool {
			if _, exists := seen[string(m)]; !exists {
				seen[string(m)] = struct{}{}
				members = append(members, m)
				return space.MayBuild(mapEntryBytes)
			}
			return true
		})
	}
	return members
}

func subtract(space *keyspace.Space, sets []*keyspace.Set) (members [][]byte) {
	defer space.Frees(mapEntryBytes * sets[0].Len())
	if !space.MayBuild(mapEntryBytes * sets[0].Len()) {
		return nil
	}
	remaining := make(map[string]struct{}, initialCap(sets[0].Len()))
	for _, m := range membersOf(sets[0]) {
		remaining[string(m)] = struct{}{}
	}
	for _, s := range sets[1:] {
		// Visit the smaller set, so that a few members can be checked against millions without reading those.
		if s.Len() <= sets[0].Len() {
			s.Each(func(m []byte) bool {
				delete(remaining, string(m))
				return true
			})
			continue
		}
		sets[0].Each(func(m []byte) bool {
			if s.Has(m) {
				delete(remaining, string(m))
			}
			return true
		})
	}
	return slices.DeleteFunc(membersOf(sets[0]), func(m []byte) bool {
		_, isRemaining := remaining[string(m)]
		return !isRemaining
	})
}

func runSInterCard(c *Call) {
	n, ok := syntax.ParseInt(c.arg(1))
	switch {
	case !ok || n <= 0:
		c.fail("ERR numkeys should be greater than 0")
		return
	case n > int64(len(c.args)-2):
		c.fail("ERR Number of keys can't be greater than number of args")
		return
	}
	end := 2 + int(n)
	limit := c.limitOption(end)
	memberCount := int64(0)
	eachCommon(c.sets(2, end), func([]byte) bool {
		memberCount++
		return memberCount != limit
	})
	c.answerInt(int(memberCount))
}

// limitOption parses the LIMIT option, starting at argument i. It returns 0 if there is none.
func (c *Call) limitOption(i int) (limit int64) {
	for ; i < len(c.args); i += 2 {
		if !c.argIs(i, "limit") || i+1 == len(c.args) {
			c.fail(errSyntax)
			break
		}
		limit = c.nonNegativeArg(i+1, "ERR LIMIT can't be negative")
	}
	return limit
}
