package commands

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

func TestHyperLogLogsLikeRedis(t *testing.T) {
	likeRedis(t, `
		pfadd h
		get h
		pfadd h
		pfcount h
		pfadd g a b c d e f g
		get g
		pfadd g a b
		pfadd g <empty> 12345678 123456789
		get g
		pfcount g
		pfcount none
		pfcount g h none
		pfmerge m g h none
		get m
		pfmerge m
		pfmerge empty none
		get empty
		pfdebug decode g
		pfdebug encoding g
		pfdebug decode m
		pfdebug todense m
		pfdebug todense m
		pfdebug encoding m
		pfdebug decode m
		get m
		pfdebug getreg g
		pfdebug foo g
		pfdebug encoding none
		pfselftest
		expire m 100
		pfadd m z
		ttl m
		set s foo
		pfadd s a
		pfcount s
		pfcount g s
		pfmerge s g
		pfmerge g s
		hset x f v
		pfadd x a
		pfcount x
		pfmerge x g
		set s HYLL
		pfcount s
		set s HYLLxxxxxxxxxxxxxxxx
		pfcount s
		setrange bad 0 HYLL
		setrange bad 4 aaaaaaaaaaaaaaaaaaaa
		pfcount bad
		bitfield bad set u8 #4 1
		pfcount bad
		bitfield bad set u8 #15 255
		pfcount bad
		pfcount bad g
		pfdebug decode bad
		pfdebug todense bad
		pfdebug getreg bad
		pfmerge g bad
		bitfield bad set u8 #4 0
		pfcount bad`)
}

// At every size the value must be byte for byte the same as in Redis, so that it can be copied
// between the two.
func TestHyperLogLogGrowsLikeRedis(t *testing.T) {
	redis := redistest.Start(t)
	local := newLocal()
	checkSame := func(args ...string) {
		t.Helper()
		if want, got := redis.Do(t, args...), local.do(args...); got != want {
			t.Fatalf("%.200q\n got %.200q\nwant %.200q", args, got, want)
		}
	}
	for i := range 3000 {
		key := fmt.Sprint("h", i%3)
		checkSame("pfadd", key, fmt.Sprint("a", i), fmt.Sprint("b", i*i))
		if i%50 == 0 {
			checkSame("get", key)
			checkSame("pfmerge", "all", "h0", "h1")
			checkSame("get", "all")
			checkSame("pfcount", "h0", "h1", "h2")
		}
	}
	for n := 10; n < 1_000_000; n *= 10 {
		args := []string{"pfadd", "large"}
		for i := range n {
			args = append(args, fmt.Sprint(n, i))
		}
		checkSame(args...)
		checkSame("get", "large")
		checkSame("pfcount", "large", "none")
		checkSame("pfmerge", "h0", "large")
		checkSame("get", "h0")
	}
	// This makes Redis cache the count in the value.
	checkSame("pfcount", "large")
	local.do("set", "large", bulkString(redis.Do(t, "get", "large")))
	checkSame("get", "large")
	checkSame("pfcount", "large")
	checkSame("pfadd", "large", "one", "more")
	checkSame("pfcount", "large")
}

// bulkString extracts the string from a bulk reply.
func bulkString(reply string) string {
	var n int
	fmt.Sscanf(reply, "$%d", &n)
	return reply[len(reply)-2-n : len(reply)-2]
}
