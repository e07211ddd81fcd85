package commands

import (
	"math"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

const errNaN = "ERR resulting score is not a number (NaN)"

func zsetFamily() family {
	return family{
		"zadd":        runZAdd,
		"zincrby":     runZIncrBy,
		"zrem":        runZRem,
		"zcard":       runZCard,
		"zscore":      runZScore,
		"zmscore":     runZMScore,
		"zrank":       runZRank,
		"zrevrank":    runZRank,
		"zrandmember": runZRandMember,
		"zscan":       runZScan,
	}
}

// zaddOptions are the options of ZADD.
type zaddOptions struct{ nx, xx, gt, lt, ch, incr bool }

// parse sets the option that arg names. It returns false if arg is not an option.
func (o *zaddOptions) parse(arg []byte) bool {
	switch {
	case syntax.IsWord(arg, "nx"):
		o.nx = true
	case syntax.IsWord(arg, "xx"):
		o.xx = true
	case syntax.IsWord(arg, "gt"):
		o.gt = true
	case syntax.IsWord(arg, "lt"):
		o.lt = true
	case syntax.IsWord(arg, "ch"):
		o.ch = true
	case syntax.IsWord(arg, "incr"):
		o.incr = true
	default:
		return false
	}
	return true
}

// conflict returns the error for incompatible options, or "" if there is none.
func (o *zaddOptions) conflict(pairCount int) string {
	switch {
	case o.nx && o.xx:
		return "ERR XX and NX options at the same time are not compatible"
	case o.gt && o.nx, o.lt && o.nx, o.gt && o.lt:
		return "ERR GT, LT, and/or NX options at the same time are not compatible"
	case o.incr && pairCount > 1:
		return "ERR INCR option supports a single increment-element pair"
	}
	return ""
}

// preventsUpdate reports whether the options prevent setting a member's score.
func (o *zaddOptions) preventsUpdate(exists bool, oldScore, score float64) bool {
	if !exists {
		return o.xx
	}
	failsGT := o.gt && score <= oldScore
	failsLT := o.lt && score >= oldScore
	return o.nx || failsGT || failsLT
}

func runZAdd(c *Call) { c.zadd(zaddOptions{}) }

// runZIncrBy is ZADD with INCR. So an option of ZADD in place of the increment is a syntax error, as in Redis.
func runZIncrBy(c *Call) { c.zadd(zaddOptions{incr: true}) }

func (c *Call) zadd(o zaddOptions) {
	firstPairArg := 2
	for firstPairArg < len(c.args) && o.parse(c.arg(firstPairArg)) {
		firstPairArg++
	}
	pairs := c.args[firstPairArg:]
	if len(pairs) == 0 || len(pairs)%2 != 0 {
		c.fail(errSyntax)
		return
	}
	if fault := o.conflict(len(pairs) / 2); fault != "" {
		c.fail(fault)
		return
	}
	members := new(zmembers)
	for i := firstPairArg; i < len(c.args); i += 2 {
		members.add(c.arg(i+1), c.floatArg(i, errNotFloat))
	}
	if z := c.zset(1); o.incr {
		c.zincr(z, o, members.names[0], members.scores[0])
	} else {
		c.answerInt(o.put(c.Space, z, members))
	}
}

func (c *Call) zincr(z *keyspace.ZSet, o zaddOptions, member []byte, delta float64) {
	old, exists := z.Score(member)
	score := delta
	if exists {
		score += old
	}
	switch {
	case math.IsNaN(score) && !o.nx:
		c.fail(errNaN)
	case o.preventsUpdate(exists, old, score):
		c.answer(reply.Null())
	default:
		z.Put(member, score)
		c.answer(reply.Double(score))
	}
}

// put sets the members' scores. It returns the number of new members, plus the number of changed ones if CH is set.
func (o *zaddOptions) put(space *keyspace.Space, z *keyspace.ZSet, members *zmembers) (n int) {
	for i := 0; i < len(members.names) && !space.Stopped(); i++ {
		member, score := members.names[i], members.scores[i]
		old, exists := z.Score(member)
		if o.preventsUpdate(exists, old, score) {
			continue
		}
		countsAsChange := o.ch && old != score
		if z.Put(member, score) || countsAsChange {
			n++
		}
	}
	return n
}

func runZRem(c *Call)   { c.answerInt(c.countTrue(c.zset(1).Remove)) }
func runZCard(c *Call)  { c.answerInt(c.zset(1).Len()) }
func runZScore(c *Call) { c.answer(scoreOf(c.zset(1), c.arg(2))) }

func runZMScore(c *Call) {
	z := c.zset(1)
	c.answerEach(c.args[2:], func(member []byte) reply.Reply { return scoreOf(z, member) })
}

func scoreOf(z *keyspace.ZSet, member []byte) reply.Reply {
	if score, exists := z.Score(member); exists {
		return reply.Double(score)
	}
	return reply.Null()
}

func runZRank(c *Call) {
	z := c.zset(1)
	rank, exists := z.Rank(c.arg(2))
	switch {
	case !exists:
		c.answer(reply.Null())
	case c.entry.Name == "zrevrank":
		c.answerInt(z.Len() - 1 - rank)
	default:
		c.answerInt(rank)
	}
}

func runZRandMember(c *Call) {
	if len(c.args) == 2 {
		c.answer(reply.Null())
		c.zset(1).Sample(c.Random, 1, func(member []byte, _ float64) { c.answer(reply.Bulk(member)) })
		return
	}
	n, withScores := c.randomCount("withscores")
	z := c.zset(1)
	var members zmembers
	if n >= 0 {
		z.Sample(c.Random, n, members.add)
	}
	c.drawWithRepeats(n, z.Len(), func() (bytes int) {
		member, score := z.At(c.Random.IntN(z.Len()))
		members.add(member, score)
		return len(member)
	})
	c.answerMembers(&members, withScores)
}

func runZScan(c *Call) {
	c.scan(keyspace.KindZSet, func(k *keyspace.Key, cursor uint64, count int, add func(name []byte, values ...[]byte)) uint64 {
		z := k.ZSet()
		return z.Scan(cursor, count, func(member []byte, score float64) { add(member, appendScore(nil, score)) })
	})
}

// appendScore formats a score for ZSCAN, which writes large integers without an exponent.
func appendScore(dst []byte, score float64) []byte {
	if math.Abs(score) < 1<<62 && score == math.Trunc(score) {
		return strconv.AppendInt(dst, int64(score), 10)
	}
	return reply.AppendDouble(dst, score)
}
