package commands

import (
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

func TestStringsLikeRedis(t *testing.T) {
	likeRedis(t, `
		get k
		set k v
		get k
		set k
		set k <empty>
		get k
		strlen k
		strlen none
		set k v nx
		set n v nx
		set n w xx
		set none w xx
		get none
		set k v nx xx
		set k v xx nx
		set k v xx xx
		set k w get
		set new w get
		set k x nx get
		get k
		set none x xx get
		get none
		set k y get get xx
		set k v foo
		set k v ex
		set k v ex 0
		set k v ex -1
		set k v px 0
		set k v ex x
		set k v ex 1.5
		set k v ex 9223372036854775807
		set k v px 9223372036854775807
		set k v pxat 9223372036854775807
		pexpiretime k
		set k v exat 9223372036854775807
		set k v exat 9223372036854775
		expiretime k
		set k v exat 0
		set k v EX 100 KEEPTTL
		set k v keepttl ex 100
		set k v ex 100 px 100
		set k v ex 100 exat 100
		set k v ex 100 ex 200
		ttl k
		set k w keepttl
		ttl k
		set k w
		ttl k
		set k v exat 1000
		get k
		set k v pxat 1
		exists k
		set k v persist

		hset h f v
		get h
		strlen h
		set h v get
		set h v nx
		set h v nx get
		set h v xx get ex 0
		set h v xx
		get h

		setnx k v
		setnx k w
		get k
		setex k 100 v
		ttl k
		setex k 0 v
		setex k x v
		setex k 9223372036854775807 v
		psetex k 100000 v
		ttl k
		psetex k -1 v
		psetex k 9223372036854775807 v
		getset k w
		ttl k
		getset none w
		getdel k
		getdel k
		exists k

		getex k
		getex k ex 0
		getex k ex x
		getex k foo
		set k v
		getex k
		getex k ex 100
		ttl k
		getex k
		ttl k
		getex k persist
		ttl k
		getex k persist persist
		getex k persist ex 10
		getex k ex 10 persist
		getex k px 100000
		ttl k
		getex k ex 0
		getex k ex
		getex k keepttl
		getex k nx
		getex k exat 99999999999
		expiretime k
		getex k pxat 99999999999999
		pexpiretime k
		getex k exat 1
		exists k

		del h
		hset h f v
		getset h v
		getdel h
		getex h
		getex h ex 0
		append h v
		incr h
		incrbyfloat h 1
		setrange h 0 v
		setrange h 0 <empty>
		getrange h 0 1

		mset a 1 b 2
		mset a 1 b
		mset a
		mget a b c h a
		mset a 3 a 4
		get a
		msetnx a 1 z 1
		msetnx y 1 z 1 y 2
		msetnx y 1 z
		mget y z
		mset h v
		get h`)
}

func TestPartsOfStringsLikeRedis(t *testing.T) {
	likeRedis(t, `
		append k Hello
		append k <sp>World
		get k
		append e <empty>
		exists e
		get e
		append e <empty>
		getrange k 0 4
		getrange k -5 -1
		getrange k 0 -1
		getrange k 0 -100
		getrange k -100 -101
		getrange k -100 -100
		getrange k -1 -5
		getrange k 5 3
		getrange k 20 30
		getrange k 3 100
		getrange k x 1
		getrange k 1 x
		getrange none x 1
		getrange none 0 1
		getrange e 0 -1
		getrange k -9223372036854775808 9223372036854775807
		substr k 1 2
		setrange k 6 Redis
		get k
		setrange k 13 !
		get k
		setrange k -1 x
		setrange k x x
		setrange k 100 <empty>
		setrange none 100 <empty>
		exists none
		setrange none 2 x
		get none
		setrange k 9223372036854775807 x
		setrange k 536870911 xy
		setex k 100 v
		append k w
		setrange k 1 xyz
		ttl k`)
}

func TestIncrementsLikeRedis(t *testing.T) {
	likeRedis(t, `
		incr n
		incr n
		decr n
		decr none
		incrby n 10
		decrby n 3
		incrby n x
		incrby n 1.5
		incrby n <sp>1
		incrby n 01
		incrby n -0
		incrby n +1
		decrby n -9223372036854775808
		incrby n 9223372036854775807
		incrby n 9223372036854775799
		incr n
		decrby n 9223372036854775807
		decrby n 9223372036854775807
		decr n
		decr n
		decr n
		set n 9223372036854775808
		incr n
		set n 01
		incr n
		set n <empty>
		incr n
		setex n 100 5
		incr n
		ttl n
		incrbyfloat n 1.5
		ttl n
		incrbyfloat n 0.1
		incrbyfloat n 0.2
		incrbyfloat n -6.8
		incrbyfloat n 1e3
		incrbyfloat n -1000
		get n
		incrbyfloat n x
		incrbyfloat n inf
		incrbyfloat n -Infinity
		incrbyfloat n infinit
		incrbyfloat n nan
		incrbyfloat n <sp>1
		incrbyfloat n 1<sp>
		incrbyfloat n <empty>
		incrbyfloat n 1_0
		incrbyfloat n 0b1
		incrbyfloat n 0x10
		incrbyfloat n 0x1.8p3
		incrbyfloat n 0x
		incrbyfloat n 1p3
		incrbyfloat n 010
		incrbyfloat n .5
		incrbyfloat n 5.
		incrbyfloat n .
		incrbyfloat n +1
		incrbyfloat n ++1
		incrbyfloat n 1e
		incrbyfloat n 1e5000
		incrbyfloat n 1e-5000
		incrbyfloat n 1e99999999999999999999999
		set n 0
		incrbyfloat n -0
		incrbyfloat n 1e-17
		incrbyfloat n 1e-18
		incrbyfloat n 1e30
		incrbyfloat n 1e300
		set n 3.0e3
		incrbyfloat n 200
		set n 1e4932
		incrbyfloat n 1e4932
		incrbyfloat n 1e4000
		set n inf
		incrbyfloat n 1
		incrbyfloat n -inf
		set n x
		incrbyfloat n 1
		incr n
		set n 9223372036854775807
		incrbyfloat n 1
		incrbyfloat none 0`)
}

func TestLCSLikeRedis(t *testing.T) {
	likeRedis(t, `
		mset a ohmytext b mynewtext e <empty>
		lcs a b
		lcs a b len
		lcs a b idx
		lcs a b idx minmatchlen 4
		lcs a b idx minmatchlen 4 withmatchlen
		lcs a b idx withmatchlen
		lcs a b minmatchlen -1 idx
		lcs a b minmatchlen 5
		lcs a b minmatchlen
		lcs a b minmatchlen x
		lcs a b len idx
		lcs a b foo
		lcs a none
		lcs none none2 idx
		lcs a none len
		lcs a e idx
		lcs a a idx
		hset h f v
		lcs a h
		lcs h a foo`)
}

var stringGrammar = grammar{
	"COMMAND": {"set K V", "set K V OPTION", "set K V OPTION OPTION", "setnx K V", "getset K V", "getdel K", "getex K EXPIRY", "get K", "mget K K K",
		"mset K V K V", "msetnx K V K V", "append K V", "strlen K", "setrange K INDEX V", "getrange K INDEX INDEX", "CHANGE", "CHANGE", "CHANGE",
		"lcs K K LCS", "ttl K", "del K"},
	"CHANGE": {"incr K", "decr K", "incrby K INDEX", "decrby K V", "incrbyfloat K INDEX", "incrbyfloat K V"},
	"K":      {"a", "b", "c", "d", "hash"},
	"V":      {"0", "17", "-3", "0.1", "INDEX.INDEX", "1eINDEX", "abcabba", "cbabac", "VxV"},
	"INDEX":  {"0", "1", "2", "3", "5", "12", "-1", "-2", "-7"},
	"OPTION": {"nx", "xx", "get", "keepttl", "EXPIRY"},
	"EXPIRY": {"ex 100", "px 100900", "exat 99999999999", "pxat 1"},
	"LCS":    {"", "len", "idx", "idx withmatchlen", "idx minmatchlen 2"},
}

func TestRandomStringsLikeRedis(t *testing.T) {
	for seed := range uint64(4) {
		randomLikeRedis(t, seed, stringGrammar, "hset hash field value", 2000 /* steps */)
	}
}

// A blind write is one whose result does not depend on the key's old value. It must not read the old value, or it would
// be retried whenever another client changes the key.
func TestBlindWritesReadNothing(t *testing.T) {
	for _, line := range []string{"set k v", "set k v ex 10", "setex k 10 v", "psetex k 10 v", "mset k v l w", "bitop not k l"} {
		local := newLocal()
		local.do("set", "l", "x")
		space := keyspace.New(local, 1)
		Run(&Env{Space: space}, argsOf(line))
		for _, read := range space.Reads() {
			if string(read.Key) == "k" {
				t.Errorf("%s reads the old value", line)
			}
		}
	}
}

func argsOf(line string) [][]byte {
	var args [][]byte
	for _, word := range words(line) {
		args = append(args, []byte(word))
	}
	return args
}

// Flotilla must refuse the same long strings as a Redis that is given the same limit. By default Redis accepts them, so
// Flotilla's error must begin with reply.UnsupportedPrefix, which no client library swallows.
func TestStringsOfManyBytesLikeRedis(t *testing.T) {
	const maxBytes = limits.StringBytesMax
	redis := redistest.Start(t, "--proto-max-bulk-len", strconv.Itoa(maxBytes))
	local := newLocal()
	longestValue := strings.Repeat("x", maxBytes)
	tooLong := "-" + reply.UnsupportedPrefix + "the string would have more than " + strconv.Itoa(maxBytes>>20) + " MiB\r\n"
	endOffset, lastOffset, endBit, lastBit := strconv.Itoa(maxBytes), strconv.Itoa(maxBytes-1), strconv.Itoa(8*maxBytes), strconv.Itoa(8*maxBytes-1)
	for _, args := range [][]string{
		{"set", "k", longestValue},
		{"append", "k", "y"},
		{"append", "k", ""},
		{"setrange", "k", endOffset, "y"},
		{"setrange", "k", lastOffset, "y"},
		{"setrange", "k", lastOffset, "yz"},
		{"setbit", "k", lastBit, "1"},
		{"setbit", "k", endBit, "1"},
		{"bitfield", "k", "set", "u8", endBit, "1"},
		{"bitcount", "k"},
		{"getrange", "k", "-2", "-1"},
	} {
		want := redis.Do(t, args...)
		if want[0] == '-' {
			want = tooLong
		}
		if got := local.do(args...); got != want {
			t.Errorf("%.60q\n got %.60q\nwant %.60q", args, got, want)
		}
	}
	for _, args := range [][]string{
		{"set", "k", longestValue + "x"},
		{"setnx", "new", longestValue + "x"},
		{"setex", "k", "10", longestValue + "x"},
		{"getset", "k", longestValue + "x"},
		{"mset", "a", "1", "k", longestValue + "x"},
		{"append", "new", longestValue + "x"},
	} {
		if got, want := local.do(args...), tooLong; got != want {
			t.Errorf("%.60q\n got %.60q\nwant %q", args, got, want)
		}
	}
	if got := local.do("mget", "a", "new"); got != "*2\r\n$-1\r\n$-1\r\n" {
		t.Errorf("a refused command has written %.60q", got)
	}
}
