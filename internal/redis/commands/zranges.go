package commands

import "strings"

func zrangeFamily() family {
	return family{
		"zrange":           runZRange,
		"zrevrange":        runZRange,
		"zrangebyscore":    runZRange,
		"zrevrangebyscore": runZRange,
		"zrangebylex":      runZRange,
		"zrevrangebylex":   runZRange,
		"zrangestore":      runZRangeStore,
		"zcount":           runZCount,
		"zlexcount":        runZCount,
		"zremrangebyrank":  runZRemRange,
		"zremrangebyscore": runZRemRange,
		"zremrangebylex":   runZRemRange,
	}
}

// rangeKindByCommand maps commands to the kind of bounds that their name implies. The default is byRank.
var rangeKindByCommand = map[string]rangeKind{
	"zrangebyscore": byScore, "zrevrangebyscore": byScore, "zcount": byScore, "zremrangebyscore": byScore,
	"zrangebylex": byLex, "zrevrangebylex": byLex, "zlexcount": byLex, "zremrangebylex": byLex,
}

// zrangeOptions holds the options of ZRANGE and its variants. offset and limit are the two arguments of LIMIT. A
// negative limit means unlimited.
type zrangeOptions struct {
	kind          rangeKind
	reverse       bool
	withScores    bool
	offset, limit int64
}

func runZRange(c *Call) {
	o := c.zrangeOptions(4)
	c.answerMembers(c.zrangeMembers(1, o), o.withScores)
}

func runZRangeStore(c *Call) { c.store(1, c.zrangeMembers(2, c.zrangeOptions(5))) }

// zrangeOptions parses the options that start at argument i. Older commands such as ZREVRANGEBYSCORE imply some options
// by their name.
func (c *Call) zrangeOptions(i int) zrangeOptions {
	name := c.entry.Name
	o := zrangeOptions{kind: rangeKindByCommand[name], reverse: strings.HasPrefix(name, "zrev"), limit: -1}
	isStore := name == "zrangestore"
	isGeneralForm := isStore || name == "zrange"
	for ; i < len(c.args); i++ {
		switch {
		case !isStore && c.argIs(i, "withscores"):
			o.withScores = true
		case c.argIs(i, "limit") && i+2 < len(c.args):
			o.offset = c.intArg(i + 1)
			o.limit = c.intArg(i + 2)
			i += 2
		case isGeneralForm && !o.reverse && c.argIs(i, "rev"):
			o.reverse = true
		case isGeneralForm && o.kind == byRank && c.argIs(i, "byscore"):
			o.kind = byScore
		case isGeneralForm && o.kind == byRank && c.argIs(i, "bylex"):
			o.kind = byLex
		default:
			c.fail(errSyntax)
		}
	}
	switch {
	case o.kind == byRank && o.limit != -1:
		c.fail(errLimitWithRanks)
	case o.kind == byLex && o.withScores:
		c.fail(errScoresWithLex)
	case o.kind == byRank:
		// For ranks, a LIMIT with the count -1 is accepted but ignored.
		o.offset = 0
	}
	return o
}

// zrangeMembers returns the members in a range. keyArg is the index of the key argument. The next two arguments are the
// bounds.
func (c *Call) zrangeMembers(keyArg int, o zrangeOptions) *zmembers {
	low, high := keyArg+1, keyArg+2
	if o.reverse && o.kind != byRank {
		low, high = high, low
	}
	resolve := c.zrange(o.kind, low, high)
	z := c.zset(keyArg)
	from, to := resolve(z)
	if o.reverse && o.kind == byRank {
		from, to = z.Len()-to, z.Len()-from
	}
	members := new(zmembers)
	n := int64(to - from)
	if o.offset < 0 || o.offset >= n || o.limit == 0 {
		return members
	}
	n -= o.offset
	if o.limit > 0 {
		n = min(n, o.limit)
	}
	startRank := from + int(o.offset)
	if o.reverse {
		startRank = to - 1 - int(o.offset)
	}
	z.Each(startRank, o.reverse, func(name []byte, score float64) bool {
		members.add(name, score)
		n--
		return n > 0
	})
	return members
}

// runZCount implements ZCOUNT and ZLEXCOUNT.
func runZCount(c *Call) {
	resolve := c.zrange(rangeKindByCommand[c.entry.Name], 2, 3)
	from, to := resolve(c.zset(1))
	c.answerInt(max(to-from, 0))
}

func runZRemRange(c *Call) {
	resolve := c.zrange(rangeKindByCommand[c.entry.Name], 2, 3)
	z := c.zset(1)
	from, to := resolve(z)
	n := max(to-from, 0)
	z.RemoveSpan(from, n)
	c.answerInt(n)
}
