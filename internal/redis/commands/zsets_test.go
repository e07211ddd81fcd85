package commands

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
)

func TestZSetsLikeRedis(t *testing.T) {
	likeRedis(t, `
		zadd z 1 a 2 b
		zadd z 1 a 3 b 4 c
		zadd z ch 1 a 5 b 6 d
		zadd z nx 9 a 7 e
		zadd z xx 9 a 7 f
		zadd z xx ch 10 a 7 f
		zadd z gt ch 5 a 8 e 1 g
		zadd z lt ch 5 a 8 e 1 g
		zadd z gt xx ch 50 a 8 h
		zadd z gt lt 1 a
		zadd z nx gt 1 a
		zadd z nx lt 1 a
		zadd z nx xx 1 a
		zadd z incr 1 a 2 b
		zadd z incr 1 a
		zadd z incr 1 new
		zadd z nx incr 1 a
		zadd z xx incr 1 none
		zadd z gt incr -1 a
		zadd z lt incr -1 a
		zadd z GT INCR 1 a
		zadd z
		zadd z 1
		zadd z 1 a 2
		zadd z incr
		zadd z x a
		zadd z nan a
		zadd z -nan a
		zadd z 1 a x b
		zadd z <sp>1 a
		zadd z <empty> a
		zadd z 1e400 a
		zadd z 1e-400 a
		zadd z 0e-400 z0 0x10 hex 0x1.8p1 hex2 -0x8 hex3 +5 plus .5 half 5. five 1e3 thousand 1E-3 milli
		zadd z 1_000 a
		zadd z inf i -inf -i +inf +i infinity in Infinity In
		zadd z incr -inf i
		zadd z nx incr -inf i
		zincrby z -inf i
		zincrby z 1.5 a
		zincrby z 0.1 a
		zincrby z 1e300 a
		zincrby z 1 none
		zincrby z x none
		zincrby z nx none
		zincrby z ch incr
		zincrby new 3 a
		zincrby z 1
		zrange z 0 -1 withscores
		zcard z
		zcard none
		zcard
		zscore z a
		zscore z i
		zscore z none
		zscore none a
		zscore z
		zmscore z a none i
		zmscore none a b
		zmscore z
		zrank z a
		zrank z none
		zrank none a
		zrank z a b
		zrevrank z a
		zrevrank z none
		zrem z a none a b
		zrem none a
		zrem z
		zrem new a
		del new
		zadd z <empty> x
		zadd z 1 <empty>
		zrange z 0 -1
		hset s a 1
		zadd s 1 a
		zadd s x a
		zadd s nx xx 1 a
		zincrby s 1 a
		zrem s a
		zcard s
		zscore s a
		zmscore s a
		zrank s a
		zrevrank s a
		zadd xx xx 1 a
		del xx
		del z
		zadd z 1 a
		zrem z a
		zadd z 1 a`)
}

func TestScoresLikeRedis(t *testing.T) {
	likeRedis(t, `
		zadd z 0 a -0 b 0.1 c 1e15 d 1e16 e 1e17 f 123456789012345678 g 1e18 h 4.6e18 i 4.7e18 j 1e21 k 1e-4 l 1e-5 m 1.5e-7 n
		zadd z 3.0000000000000004 o 0.30000000000000004 p 1.7976931348623157e308 q 4.9e-324 r 2.2250738585072014e-308 s -1.25 t
		zadd z 9007199254740993 u 99999999999999999 v 12345678901234567 w 0.00012345678901234567 x inf y -inf z
		zrange z 0 -1 withscores
		zscan z 0
		zadd z incr -0 b
		zadd z incr -0 new
		zincrby z 0.1 c
		zincrby z 0.2 c
		zmscore z a b c d e f g h i j k l m n o p q r s t u v w x y z`)
}

func TestZRangesLikeRedis(t *testing.T) {
	likeRedis(t, `
		zadd z 1 a 2 b 2 c 3 d 4 e 5 f
		zadd l 0 a 0 b 0 bb 0 c 0 d 0 e
		zrange z 0 -1
		zrange z 0 -1 withscores
		zrange z 1 2
		zrange z -2 -1 withscores
		zrange z 4 2
		zrange z 100 200
		zrange z -100 100
		zrange z 0 -100
		zrange z -9223372036854775808 9223372036854775807
		zrange z 0 x
		zrange z x 0
		zrange z 0 -1 rev
		zrange z 0 1 rev withscores
		zrange z 0 -1 rev rev
		zrange z 0 -1 x
		zrange z 0 -1 limit 0 1
		zrange z 0 -1 limit 0 -1
		zrange z 0 -1 limit 2 -1
		zrevrange z 0 -1 limit -2 -1
		zrange z 0 -1 limit 0
		zrange z 0 -1 limit x 1
		zrange z 0 -1 limit 0 x
		zrange z 0 -1 withscores withscores
		zrange z 2 4 byscore
		zrange z 2 4 byscore withscores
		zrange z 4 2 byscore rev
		zrange z 2 4 byscore rev
		zrange z 2 4 byscore bylex
		zrange z 2 4 byscore byscore
		zrange z (2 (4 byscore
		zrange z (2 4 byscore limit 1 1 withscores
		zrange z -inf +inf byscore limit 1 2
		zrange z +inf -inf byscore rev limit 1 2
		zrange z -inf +inf byscore limit 0 0
		zrange z -inf +inf byscore limit -1 2
		zrange z -inf +inf byscore limit 2 -1
		zrange z -inf +inf byscore limit 2 -5
		zrange z -inf +inf byscore limit 100 1
		zrange z -inf +inf byscore limit 9223372036854775807 9223372036854775807
		zrange z a b byscore
		zrange z nan 1 byscore
		zrange z <empty> ( byscore
		zrange z <sp>1 2 byscore
		zrange z 1<sp> 2 byscore
		zrange z -1e999 1e999 byscore
		zrange z 1e-999 0x3 byscore
		zrange l [b [d bylex
		zrange l (b [d bylex
		zrange l (b (d bylex
		zrange l - + bylex
		zrange l + - bylex
		zrange l + - bylex rev
		zrange l [d [b bylex rev limit 1 2
		zrange l - [bz bylex
		zrange l [ + bylex
		zrange l ( + bylex
		zrange l b d bylex
		zrange l <empty> + bylex
		zrange l -x + bylex
		zrange l - + bylex withscores
		zrange l + + bylex
		zrange l - - bylex
		zrangebyscore z 2 4
		zrangebyscore z 2 4 withscores limit 1 2
		zrangebyscore z 2 4 rev
		zrangebyscore z 2 4 byscore
		zrangebyscore z 2
		zrangebyscore z (2 (2
		zrangebyscore z (2 2
		zrangebyscore z 2 (2
		zrangebyscore z 2 2
		zrevrangebyscore z 4 2 withscores
		zrevrangebyscore z 4 2 limit 1 1
		zrevrangebyscore z (4 -inf
		zrangebylex l [b +
		zrangebylex l [b + limit 1 1
		zrangebylex l [b + withscores
		zrevrangebylex l + [b
		zrevrangebylex l + [b limit 0 2
		zrevrange z 0 1
		zrevrange z 0 1 withscores
		zrevrange z 0 1 limit 1 1
		zrevrange z 0 1 bylex
		zcount z 2 4
		zcount z (2 4
		zcount z 4 2
		zcount z x 2
		zcount none 1 2
		zlexcount l - +
		zlexcount l [b (d
		zlexcount l [d (b
		zlexcount l b d
		zlexcount none - +
		zrangestore to z 1 2
		zrange to 0 -1 withscores
		zrangestore to z 5 2 byscore rev limit 0 2
		zrange to 0 -1 withscores
		zrangestore to z 0 -1 withscores
		zrangestore z z 0 4
		zrange z 0 -1 withscores
		zrangestore to none 0 -1
		del to
		zrangestore to none 0 x
		hset s a 1
		zrangestore to s 0 -1
		zrangestore s z 0 1
		zrange s 0 -1
		zrangestore s z 10 20
		del s
		hset s a 1
		zrange s 0 -1
		zrange s 0 x
		zcount s 1 2
		zlexcount s - +
		zremrangebyrank s 0 1
		zremrangebyscore s 0 1
		zremrangebylex s - +
		zremrangebyrank z 1 2
		zremrangebyrank z 1 x
		zremrangebyrank z 10 20
		zremrangebyscore z (1 4
		zremrangebyscore z x 4
		zremrangebyscore none 0 4
		zremrangebylex l [b [c
		zremrangebylex l b c
		zrange l 0 -1
		zrange z 0 -1
		zremrangebyrank z 0 -1
		del z
		zrange none 0 -1
		zrange none 0 -1 withscores
		zrangebyscore none 1 2`)
}

func TestZPopsLikeRedis(t *testing.T) {
	likeRedis(t, `
		zadd z 1 a 2 b 2 c 3 d 4 e 5 f 6 g 7 h 8 i
		zadd y 1 a 2 b
		zpopmin z
		zpopmax z
		zpopmin z 2
		zpopmax z 2
		zpopmin z 0
		zpopmin z 1
		zpopmin z -1
		zpopmin z x
		zpopmin z 1 2
		zpopmin none
		zpopmax none 2
		zpopmin none 0
		bzpopmin none z 1
		bzpopmax z 0
		bzpopmax none z y 0.001
		bzpopmax none z y x
		bzpopmax z -1
		bzpopmax none 0.001
		bzpopmin z inf
		bzpopmin z
		zmpop 2 none y min
		zmpop 1 y max count 10
		zmpop 1 y max
		zmpop 0 y max
		zmpop x y max
		zmpop 2 y max
		zmpop 3 y max
		zmpop 1 y mid
		zmpop 1 y min count
		zmpop 1 y min count 0
		zmpop 1 y min count x
		zmpop 1 y min count 1 count 2
		zmpop 1 y min 5
		zadd y 1 a 2 b 3 c
		bzmpop 0.001 2 none y min
		bzmpop 0.001 2 none y max count 2
		bzmpop 0.001 2 none y max count 2
		bzmpop x 2 none y max count 2
		bzmpop -1 2 none y max count 2
		bzmpop x 0 none y max
		bzmpop 0 1 none
		hset s a 1
		zpopmin s
		zpopmax s 0
		zpopmin s x
		bzpopmin none s y 0
		zmpop 2 none s max
		bzmpop 0 1 s max`)
}

func TestZAlgebraLikeRedis(t *testing.T) {
	likeRedis(t, `
		zadd a 1 a 2 b 3 c
		zadd b 10 b 20 c 30 d
		zadd c 5 c inf i -inf -i
		zadd d -inf i inf -i 0 c
		zunion 2 a b
		zunion 2 a b withscores
		zunion 2 a b withscores withscores
		zunion 1 a
		zunion 0 a
		zunion -1 a
		zunion x a
		zunion 3 a b
		zunion 2 a b x
		zunion 2 a b weights 2
		zunion 2 a b weights 2 3 withscores
		zunion 2 a b weights 2 x
		zunion 2 a b weights 0.5 -1 aggregate min withscores
		zunion 2 a b aggregate max withscores
		zunion 2 a b aggregate sum withscores
		zunion 2 a b aggregate x
		zunion 2 a b aggregate
		zunion 2 a a withscores
		zunion 2 c d withscores
		zunion 2 c d weights 0 0 withscores
		zunion 3 a none b withscores
		zunion 1 none
		zunion 2 a b limit 1
		zinter 2 a b withscores
		zinter 2 a b weights 2 3 aggregate max withscores
		zinter 2 c d withscores
		zinter 2 c d weights 0 0 withscores
		zinter 2 c d weights 0 1 aggregate min withscores
		zinter 2 a none
		zinter 1 a
		zinter 2 a a withscores
		zdiff 2 a b withscores
		zdiff 2 a b
		zdiff 2 a none
		zdiff 2 none a
		zdiff 2 a a
		zdiff 1 a weights 1
		zdiff 1 a aggregate sum
		zintercard 2 a b
		zintercard 2 a b limit 1
		zintercard 2 a b limit 0
		zintercard 2 a b limit -1
		zintercard 2 a b limit x
		zintercard 2 a b limit
		zintercard 2 a b withscores
		zintercard 2 a none
		zunionstore to 2 a b
		zrange to 0 -1 withscores
		zunionstore to 2 a to weights 1 2
		zrange to 0 -1 withscores
		zinterstore to 2 a b aggregate min
		zrange to 0 -1 withscores
		zdiffstore to 2 a b
		zrange to 0 -1 withscores
		zdiffstore a 2 a a
		del a
		zdiffstore to 1 b withscores
		zunionstore to 0 a
		zinterstore to x a
		zunionstore to 5 a
		zunionstore to 1 none
		del to
		hset s a 1
		zunion 2 a s
		zunion 1 s x
		zunionstore s 1 b
		zrange s 0 -1
		zunionstore to 1`)
}

var zsetGrammar = grammar{
	"COMMAND": {
		"zadd KEY OPTS SCORE MEMBER",
		"zadd KEY OPTS SCORE MEMBER SCORE MEMBER SCORE MEMBER",
		"zadd KEY SCORE MEMBER SCORE MEMBER SCORE MEMBER SCORE MEMBER SCORE MEMBER SCORE MEMBER",
		"zadd LEX 0 MEMBER 0 MEMBER 0 MEMBER 0 MEMBER",
		"zincrby KEY SCORE MEMBER",
		"zrem ANY MEMBER MEMBER",
		"zcard ANY",
		"zscore ANY MEMBER",
		"zmscore ANY MEMBER MEMBER MEMBER",
		"zrank ANY MEMBER",
		"zrevrank ANY MEMBER",
		"zrange ANY RANK RANK WITH",
		"zrange ANY RANK RANK rev WITH",
		"zrevrange ANY RANK RANK WITH",
		"zrange ANY BOUND BOUND byscore REV LIMIT WITH",
		"zrangebyscore ANY BOUND BOUND WITH LIMIT",
		"zrevrangebyscore ANY BOUND BOUND LIMIT",
		"zrange LEX NAME NAME bylex REV LIMIT",
		"zrangebylex LEX NAME NAME LIMIT",
		"zrevrangebylex LEX NAME NAME LIMIT",
		"zrangestore KEY ANY RANK RANK REV",
		"zrangestore KEY ANY BOUND BOUND byscore REV LIMIT",
		"zrangestore LEX LEX NAME NAME bylex REV LIMIT",
		"zcount ANY BOUND BOUND",
		"zlexcount LEX NAME NAME",
		"zremrangebyrank ANY RANK RANK",
		"zremrangebyscore KEY BOUND BOUND",
		"zremrangebylex LEX NAME NAME",
		"POP ANY",
		"POP ANY COUNT",
		"zmpop 2 ANY ANY SIDE",
		"zmpop 2 ANY ANY SIDE count COUNT",
		"zunion 2 ANY ANY WEIGHTS AGGREGATE WITH",
		"zinter 2 ANY ANY WEIGHTS AGGREGATE WITH",
		"zdiff 3 ANY ANY ANY WITH",
		"zintercard 2 ANY ANY limit COUNT",
		"zunionstore KEY 2 ANY ANY WEIGHTS AGGREGATE",
		"zinterstore KEY 2 ANY ANY WEIGHTS AGGREGATE",
		"zdiffstore KEY 2 ANY ANY",
		"del ANY",
		"hset hash field value",
		"sadd set MEMBER MEMBER",
	},
	"KEY":       {"a", "b", "c"},
	"LEX":       {"l", "m"},
	"ANY":       {"KEY", "KEY", "KEY", "LEX", "none", "hash", "set"},
	"OPTS":      {"", "", "nx", "xx", "gt", "lt ch", "xx gt ch", "ch", "incr", "nx incr", "xx lt incr", "nx xx"},
	"SCORE":     {"RANK", "RANK", "0.5", "-2.25", "1e3", "-0", "inf", "-inf", "x"},
	"RANK":      {"0", "1", "2", "3", "5", "7", "-1", "-2", "-4"},
	"COUNT":     {"0", "1", "2", "3", "10"},
	"BOUND":     {"RANK", "(RANK", "-inf", "+inf", "(0.5"},
	"NAME":      {"-", "+", "[MEMBER", "(MEMBER"},
	"WITH":      {"", "withscores"},
	"REV":       {"", "rev"},
	"LIMIT":     {"", "", "limit RANK RANK"},
	"POP":       {"zpopmin", "zpopmax"},
	"SIDE":      {"min", "max"},
	"WEIGHTS":   {"", "", "weights SCORE SCORE"},
	"AGGREGATE": {"", "", "aggregate min", "aggregate max", "aggregate sum"},
}

func TestRandomZSetsLikeRedis(t *testing.T) {
	for seed, members := range []int{8, 8, 40, 2000} {
		g := maps.Clone(zsetGrammar)
		firstCommand := "zadd a"
		for i := range members {
			member := "m" + strconv.Itoa(i)
			g["MEMBER"] = append(g["MEMBER"], member)
			firstCommand += " 0 " + member
		}
		randomLikeRedis(t, uint64(seed), g, firstCommand, 2500 /* steps */)
	}
}

// Scores must be parsed and formatted exactly as Redis does it.
func TestRandomScoresLikeRedis(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	var script strings.Builder
	for i := range 1000 {
		score := math.Float64frombits(rng.Uint64())
		if i%2 == 0 {
			score = math.Round(rng.Float64()*1e9) / math.Pow10(rng.IntN(18))
		}
		if !math.IsNaN(score) {
			fmt.Fprintf(&script, "zadd z %v m\nzscore z m\n", score)
		}
	}
	likeRedis(t, script.String())
}
