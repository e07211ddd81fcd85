package commands

import (
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestSetsLikeRedis(t *testing.T) {
	likeRedis(t, `
		sadd a 1 2 3 2
		sadd a 3 4
		sadd a 3
		scard a
		scard none
		sismember a 1
		sismember a 9
		sismember none 9
		smismember a 1 9 4
		smismember none 1 9
		smembers a
		smembers none
		srem a 1 9
		srem a 1
		srem none 1
		srem a 2 3 4
		get a
		sadd a
		srem a
		smismember a
		sismember a 1 2
		smembers a b
		hset s f x
		sadd s a
		srem s a
		scard s
		sismember s a
		smismember s a
		smembers s
		smove s none a
		smove none s a
		smove none none a
		sadd a 1 2
		sadd b 2 3
		smove a s 1
		smove a s 9
		smove a b 1
		smove a b 1
		smove a b 2
		get a
		scard b
		smove b b 3
		smove b b 9
		smove b c 3
		smembers c
		sscan c 0
		sscan c 0 match 3 count 100
		sscan c 0 match x
		sscan c x
		sscan c 0 count 0
		sscan none 0
		sscan s 0`)
}

func TestRandomMembersLikeRedis(t *testing.T) {
	likeRedis(t, `
		sadd a 1
		srandmember a
		srandmember a 1
		srandmember a 5
		srandmember a 0
		srandmember a -3
		srandmember a x
		srandmember a 1 2
		srandmember a -9223372036854775808
		srandmember none
		srandmember none 1
		srandmember none -1
		srandmember none x
		srandmember none -9223372036854775807
		spop a 0
		spop a -1
		spop a x
		spop a 1 2
		spop a
		spop a
		spop a 1
		get a
		sadd a 1
		spop a 9
		get a
		hset s f x
		spop s
		spop s 1
		spop s x
		srandmember s
		srandmember s 1
		srandmember s x`)
}

// TestSetsOfIntegersAreSortedLikeRedis adds the members out of order. The last set is large enough to have pages.
func TestSetsOfIntegersAreSortedLikeRedis(t *testing.T) {
	var large strings.Builder
	for i := range setCompactMax {
		large.WriteString(" " + strconv.FormatInt(1e18+int64(i*7%setCompactMax), 10))
	}
	likeRedis(t, `
		sadd a 10 -3 2 9223372036854775807 0
		sadd b 7 2 10 -9223372036854775808
		smembers a
		sscan a 0
		srandmember a 5
		srandmember a 6
		sinter a b
		sunion b a
		sdiff a b
		sunionstore c b a
		smembers c
		spop c 100
		sadd d`+large.String()+`
		smembers d
		sscan d 0 match *7`)
}

// The sets hold a few integers, because Redis returns only such sets in a defined order.
func TestSetAlgebraLikeRedis(t *testing.T) {
	likeRedis(t, `
		sadd a 1 2 3 4
		sadd b 2 3 4 5
		sadd c 3 4 5 6
		hset s f x
		sinter a
		sinter a b
		sinter a b c
		sinter a none
		sinter none
		sinter a s
		sinter none s
		sunion a
		sunion a b c
		sunion a none a
		sunion none
		sunion none s
		sdiff a
		sdiff a b
		sdiff a b c
		sdiff b a c
		sdiff a a
		sdiff none a
		sdiff a none
		sdiff none s
		sinterstore d a b
		smembers d
		sinterstore d a none
		get d
		sinterstore d a s
		sinterstore d none
		sunionstore d a b c
		smembers d
		expire d 1000
		sdiffstore d d a
		persist d
		smembers d
		sunionstore a a b
		smembers a
		sinterstore s a b
		smembers s
		sunionstore s none
		get s
		sinterstore d
		hset s f x
		sintercard 2 a b
		sintercard 2 a b limit 1
		sintercard 2 a b LIMIT 0
		sintercard 2 a b limit 9 limit 2
		sintercard 2 a none
		sintercard 1 s
		sintercard 0 a
		sintercard x a
		sintercard 3 a b
		sintercard 1 a b
		sintercard 1 a limit
		sintercard 1 a limit -1
		sintercard 1 a limit x
		sintercard 1 a other 1
		sintercard 1`)
}

// setGrammar returns a grammar for sets whose members are drawn from n names and n integers.
func setGrammar(n int) grammar {
	g := grammar{
		"COMMAND": {
			"sadd KEY MEMBER MEMBER MEMBER MEMBER", "sadd ANY MEMBER MEMBER", "srem ANY MEMBER MEMBER MEMBER", "scard ANY",
			"sismember ANY MEMBER", "smismember ANY MEMBER MEMBER", "smembers ANY", "smove ANY ANY MEMBER", "smove KEY KEY MEMBER",
			"sscan ANY 0 count 100000", "sscan ANY 0 match *1* count 100000", "spop SMALL 100000",
			"COMBINE ANY", "COMBINE KEY ANY", "COMBINE ANY ANY ANY", "COMBINEstore SMALL KEY KEY", "COMBINEstore KEY ANY KEY",
			"sintercard 2 ANY ANY", "sintercard 2 KEY KEY limit 3", "hset hash field value",
		},
		"COMBINE": {"sinter", "sunion", "sdiff"},
		"SMALL":   {"c", "d"},
		"KEY":     {"a", "b", "SMALL"},
		"ANY":     {"KEY", "KEY", "KEY", "KEY", "KEY", "KEY", "none", "hash"},
	}
	for i := range n {
		g["MEMBER"] = append(g["MEMBER"], "m"+strconv.Itoa(i), strconv.Itoa(i))
	}
	return g
}

func TestRandomSetsLikeRedis(t *testing.T) {
	for seed, n := range []int{6, 40, 2000} {
		g := setGrammar(n)
		firstCommand := "sadd a " + strings.Join(g["MEMBER"], " ")
		randomLikeRedis(t, uint64(seed), g, firstCommand, 3000 /* steps */, "smembers", "sscan", "spop", "sinter", "sunion", "sdiff")
	}
}

// SPOP and SRANDMEMBER must return members of the set, and distinct ones unless the count is
// negative.
func TestRandomMembers(t *testing.T) {
	local := newLocal()
	members := setGrammar(500)["MEMBER"]
	local.do(append([]string{"sadd", "a"}, members...)...)
	choose := func(args ...string) []string {
		var chosen []string
		for i, line := range strings.Split(local.do(args...), "\r\n") {
			if i > 0 && i%2 == 0 && line != "" {
				chosen = append(chosen, line)
			}
		}
		return chosen
	}
	countDistinct := func(chosen []string) int {
		for _, m := range chosen {
			if !slices.Contains(members, m) {
				t.Errorf("%q is not a member", m)
			}
		}
		slices.Sort(chosen)
		return len(slices.Compact(chosen))
	}
	if n := countDistinct(choose("srandmember", "a", "300")); n != 300 {
		t.Errorf("SRANDMEMBER with 300 has chosen %d different members", n)
	}
	if chosen := choose("srandmember", "a", "-5000"); len(chosen) != 5000 || countDistinct(chosen) < 900 {
		t.Errorf("SRANDMEMBER with -5000 has chosen %d members, %d different ones", len(chosen), countDistinct(chosen))
	}
	popped := choose("spop", "a", "400")
	if remaining := choose("smembers", "a"); countDistinct(popped) != 400 || countDistinct(append(remaining, popped...)) != 1000 || len(remaining) != 600 {
		t.Errorf("SPOP has removed %d members, and left %d", len(popped), len(remaining))
	}
}
