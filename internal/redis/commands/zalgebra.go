package commands

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

func zalgebraFamily() family {
	return family{
		"zunion":      runZAlgebra,
		"zinter":      runZAlgebra,
		"zdiff":       runZAlgebra,
		"zintercard":  runZAlgebra,
		"zunionstore": runZAlgebra,
		"zinterstore": runZAlgebra,
		"zdiffstore":  runZAlgebra,
	}
}

// runZAlgebra implements ZUNION, ZINTER, ZDIFF, their STORE variants, and ZINTERCARD.
func runZAlgebra(c *Call) {
	name, isStore := strings.CutSuffix(c.entry.Name, "store")
	countArg := 1
	if isStore {
		countArg = 2
	}
	inputs := c.zinputs(countArg)
	o := c.zalgebraOptions(countArg+1+len(inputs), inputs)
	if c.failed() {
		return
	}
	// Redis adds the scores from the smallest input first. The order matters if scores are infinite.
	if name != "zdiff" {
		slices.SortStableFunc(inputs, func(a, b zinput) int { return cmp.Compare(a.len(), b.len()) })
	}
	var members *zmembers
	switch name {
	case "zunion":
		members = zunion(c.Space, inputs, o.aggregate)
	case "zdiff":
		members = zdiff(c.Space, inputs)
	default:
		members = zinter(c.Space, inputs, o)
	}
	switch {
	case c.Space.Stopped():
		c.answerInt(0)
	case name == "zintercard":
		c.answerInt(len(members.names))
	case isStore:
		c.store(1, members)
	default:
		members.sort()
		c.answerMembers(members, o.withScores)
	}
}

// zinput is an operand of runZAlgebra: a sorted set, or a set whose members all count as having the score 1.
type zinput struct {
	zset   *keyspace.ZSet
	set    *keyspace.Set
	weight float64
}

func (in *zinput) len() int {
	if in.set != nil {
		return in.set.Len()
	}
	return in.zset.Len()
}

func (in *zinput) score(member []byte) (float64, bool) {
	if in.set != nil {
		return 1, in.set.Has(member)
	}
	return in.zset.Score(member)
}

// each visits all members until visit returns false. It charges work for each member, because the same key may be named
// many times.
func (in *zinput) each(space *keyspace.Space, visit func(member []byte, score float64) bool) {
	chargeAndVisit := func(member []byte, score float64) bool {
		space.Work(16 + len(member))
		return visit(member, score) && !space.Stopped()
	}
	if in.set != nil {
		in.set.Each(func(member []byte) bool { return chargeAndVisit(member, 1) })
		return
	}
	in.zset.Each(0, false /* backwards */, chargeAndVisit)
}

// zinputs returns the inputs. Argument i says how many keys follow.
func (c *Call) zinputs(i int) []zinput {
	n := c.intArg(i)
	switch {
	case n < 1:
		c.fail("ERR at least 1 input key is needed for '" + c.entry.Name + "' command")
		return nil
	case n > int64(len(c.args)-i-1):
		c.fail(errSyntax)
		return nil
	}
	inputs := make([]zinput, n)
	for j := range inputs {
		inputs[j].weight = 1
		switch k := c.key(i + 1 + j); {
		case k.Exists() && k.Kind() == keyspace.KindSet:
			inputs[j].set = k.Set()
		case k.Is(keyspace.KindZSet):
			inputs[j].zset = k.ZSet()
		default:
			c.fail(errWrongType)
		}
	}
	return inputs
}

// zalgebraOptions holds the options of ZUNION and related commands. WEIGHTS is stored in zinput.weight.
type zalgebraOptions struct {
	aggregate  func(a, b float64) float64
	withScores bool
	// limit is the LIMIT of ZINTERCARD. 0 means unlimited.
	limit int64
}

func (c *Call) zalgebraOptions(i int, inputs []zinput) (o zalgebraOptions) {
	name, isStore := strings.CutSuffix(c.entry.Name, "store")
	isInterCard := name == "zintercard"
	takesWeights := name != "zdiff" && !isInterCard
	o.aggregate = sumScores
	for ; i < len(c.args); i++ {
		argsLeft := len(c.args) - i - 1
		switch {
		case takesWeights && argsLeft >= len(inputs) && c.argIs(i, "weights"):
			for j := range inputs {
				i++
				inputs[j].weight = c.floatArg(i, "ERR weight value is not a float")
			}
		case takesWeights && argsLeft >= 1 && c.argIs(i, "aggregate"):
			i++
			o.aggregate = aggregateOf(c.arg(i))
			if o.aggregate == nil {
				c.fail(errSyntax)
			}
		case !isStore && !isInterCard && c.argIs(i, "withscores"):
			o.withScores = true
		case isInterCard && argsLeft >= 1 && c.argIs(i, "limit"):
			i++
			o.limit = c.nonNegativeArg(i, "ERR LIMIT can't be negative")
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

func aggregateOf(name []byte) func(a, b float64) float64 {
	switch {
	case syntax.IsWord(name, "sum"):
		return sumScores
	case syntax.IsWord(name, "min"):
		return func(a, b float64) float64 {
			if b < a {
				return b
			}
			return a
		}
	case syntax.IsWord(name, "max"):
		return func(a, b float64) float64 {
			if b > a {
				return b
			}
			return a
		}
	}
	return nil
}

func sumScores(a, b float64) float64 { return nanToZero(a + b) }

// nanToZero replaces NaN with 0. Redis does this for the results of inf - inf and 0 * inf.
func nanToZero(score float64) float64 {
	if math.IsNaN(score) {
		return 0
	}
	return score
}

func zunion(space *keyspace.Space, inputs []zinput, aggregate func(a, b float64) float64) *zmembers {
	union := new(zmembers)
	indexOf := make(map[string]int)
	for _, in := range inputs {
		in.each(space, func(member []byte, score float64) bool {
			score = nanToZero(in.weight * score)
			if i, exists := indexOf[string(member)]; exists {
				union.scores[i] = aggregate(union.scores[i], score)
				return true
			}
			indexOf[string(member)] = len(union.names)
			union.add(member, score)
			return true
		})
	}
	return union
}

func zinter(space *keyspace.Space, inputs []zinput, o zalgebraOptions) *zmembers {
	intersection := new(zmembers)
	inputs[0].each(space, func(member []byte, score float64) bool {
		score = nanToZero(inputs[0].weight * score)
		for _, in := range inputs[1:] {
			other, exists := in.score(member)
			if !exists {
				return true
			}
			score = o.aggregate(score, in.weight*other)
			space.Work(16)
		}
		intersection.add(member, score)
		return o.limit == 0 || int64(len(intersection.names)) < o.limit
	})
	return intersection
}

// zdiff collects the members of the inputs that are smaller than the first, and searches the others. Searching many small
// inputs for each member would take quadratic time.
func zdiff(space *keyspace.Space, inputs []zinput) *zmembers {
	var largeInputs []zinput
	excluded := make(map[string]bool)
	defer func() { space.Frees(mapEntryBytes * len(excluded)) }()
	for _, in := range inputs[1:] {
		if in.len() >= inputs[0].len() {
			largeInputs = append(largeInputs, in)
			continue
		}
		in.each(space, func(member []byte, _ float64) bool {
			if excluded[string(member)] {
				return true
			}
			excluded[string(member)] = true
			return space.MayBuild(mapEntryBytes)
		})
	}
	difference := new(zmembers)
	inputs[0].each(space, func(member []byte, score float64) bool {
		hasMember := func(in zinput) bool {
			space.Work(16)
			_, exists := in.score(member)
			return exists
		}
		if !excluded[string(member)] && !slices.ContainsFunc(largeInputs, hasMember) {
			difference.add(member, score)
		}
		return true
	})
	return difference
}
