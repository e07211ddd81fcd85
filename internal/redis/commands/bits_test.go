package commands

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

func TestBitsLikeRedis(t *testing.T) {
	likeRedis(t, `
		setbit k 7 1
		setbit k 7 0
		get k
		setbit k 100 0
		strlen k
		setbit k 100 1
		getbit k 100
		getbit k 101
		getbit k 10000
		getbit none 3
		getbit k 4294967295
		getbit k 4294967296
		getbit k -1
		getbit k x
		setbit k -1 1
		setbit k 4294967296 1
		setbit k x 1
		setbit k 1 2
		setbit k 1 x
		setbit k 1 -1
		setbit none 5 0
		get none
		setbit k2 0 x
		rpush l a
		setbit l 0 2
		setbit l x 2
		setbit l 0 1
		exists k2

		set s foobar
		bitcount s
		bitcount s 0 0
		bitcount s 1 1
		bitcount s 1 1 byte
		bitcount s 5 30 bit
		bitcount s 5 30 BIT
		bitcount s -10 -2 bit
		bitcount s 0 -100
		bitcount s 0 -100 bit
		bitcount s -100 -101
		bitcount s -100 -101 foo
		bitcount s 0 0 foo
		bitcount s 0
		bitcount s 0 0 bit x
		bitcount s x 0
		bitcount s 0 x
		bitcount absent 0
		bitcount absent x x x x
		set e <empty>
		bitcount e
		bitcount e 0 -1
		bitcount e 0 -1 bit

		setrange p 0 abc
		bitpos p 0
		bitpos p 1
		bitpos p 1 1
		bitpos p 1 -1
		bitpos p 1 3
		bitpos p 0 0 -1
		bitpos p 1 2 -1 byte
		bitpos p 1 7 15 bit
		bitpos p 1 8 8 bit
		bitpos p 0 1 2 bit
		bitpos p 1 x
		bitpos p 1 0 x
		bitpos p 1 0 x foo
		bitpos p 1 0 1 foo
		bitpos p 1 0 1 bit x
		bitpos p 2
		bitpos p x
		bitpos p 2 x
		bitpos absent 0
		bitpos absent 1 x
		bitpos e 0
		bitpos e 1
		bitpos e 0 0
		bitpos e 0 0 -1 bit
		bitop not full zero
		bitfield full set i24 0 -1
		bitpos full 0
		bitpos full 0 0
		bitpos full 0 1
		bitpos full 0 3
		bitpos full 0 0 -1
		bitpos full 0 0 -1 bit
		bitpos full 1 -100 -200

		hset h f v
		getbit h 0
		setbit h 0 1
		bitcount h
		bitcount h x
		bitpos h 1
		bitfield h
		bitfield h get u8 0`)
}

func TestBitOpLikeRedis(t *testing.T) {
	likeRedis(t, `
		mset a foobar b abcdef c abc e <empty> long abcdefghijklmnopqrstuvwxyz0123456789
		bitop and r a b
		get r
		bitop and r a b c
		get r
		bitop or r a b c none
		get r
		bitop xor r a long c
		get r
		bitop and r long a long
		get r
		bitop not r long
		get r
		bitop xor r a
		get r
		bitop not r a b
		bitop nand r a
		bitop and r none e
		exists r
		bitop not r none
		expire a 100
		bitop or a a b
		ttl a
		get a
		hset h f v
		bitop and r a h
		bitop and h a b
		get h`)
}

func TestBitFieldLikeRedis(t *testing.T) {
	likeRedis(t, `
		bitfield k incrby i5 100 1 get u4 0
		get k
		bitfield k set u8 #1 200 get u8 #1 get i8 8
		bitfield k incrby u2 100 1 overflow sat incrby u2 102 1
		bitfield k incrby u2 100 1 overflow sat incrby u2 102 1
		bitfield k incrby u2 100 1 overflow sat incrby u2 102 1
		bitfield k incrby u2 100 1 overflow sat incrby u2 102 1
		bitfield k overflow fail incrby u2 102 1
		bitfield k overflow fail set u2 102 7 set u2 102 -1
		bitfield k overflow sat set u2 102 -1 get u2 102 set i8 0 -1000 get i8 0 set i8 0 1000 get i8 0
		bitfield k set i64 3 -9223372036854775808 get i64 3 incrby i64 3 -1 get i64 3
		bitfield k overflow sat incrby i64 3 1 incrby i64 3 9223372036854775807
		bitfield k set u63 5 9223372036854775807 incrby u63 5 1 overflow sat incrby u63 5 -1 set u63 5 -1 incrby u63 5 1
		bitfield k set i1 0 1 get i1 0 get u1 0
		get k
		bitfield f overflow fail incrby u2 20 9
		get f
		bitfield k
		bitfield none get i64 100000
		exists none
		bitfield k get u64 0
		bitfield k get i65 0
		bitfield k get i0 0
		bitfield k get u 0
		bitfield k get x8 0
		bitfield k get <empty> 0
		bitfield k get u8 x
		bitfield k get u8 -1
		bitfield k get u8 #-1
		bitfield k get u8 #
		bitfield k get u8 <empty>
		bitfield k get u8 4294967295
		bitfield k get u8 4294967296
		bitfield k get u8 #536870911
		bitfield k get u8 #536870912
		bitfield k get u8
		bitfield k set u8 0
		bitfield k set u8 0 x
		bitfield k incrby u8 0 1.5
		bitfield k overflow
		bitfield k overflow foo
		bitfield k foo
		bitfield k get u8 0 foo
		bitfield_ro k get u8 0 get i8 3
		bitfield_ro k overflow sat get u8 0
		bitfield_ro k set u8 0 1
		bitfield_ro k incrby u8 0 1
		bitfield_ro none get u8 0
		hset h f v
		bitfield_ro h set u8 0 1
		bitfield_ro h get u8 0
		bitfield h set u8 0 1
		bitfield h set u8 0 x`)
}

// TestBitFieldOnOneRecord changes many fields of a long string that has no pages. That must count as one
// change of the record, and so stay within the work limit.
func TestBitFieldOnOneRecord(t *testing.T) {
	args := [][]byte{[]byte("bitfield"), []byte("k")}
	for i := range 200 {
		args = append(args, []byte("set"), []byte("u8"), fmt.Appendf(nil, "#%d", 1000*i), []byte("1"))
	}
	local := newLocal()
	local.stored["k"] = keyspace.Stored{Version: 1, Body: make([]byte, limits.ValueBytesMax)}
	space := keyspace.New(local, 0)
	if r := Run(&Env{Space: space}, args); r.IsError() || space.TooMuch() {
		t.Errorf("BITFIELD replied %.100q, and exceeded the work limit: %v; want success within the limit", redistest.EncodeReply(r, false /* resp3 */), space.TooMuch())
	}
}

// bitGrammar never SETs a number near math.MinInt64. In Redis 7.0 an integer overflow makes OVERFLOW SAT
// turn such numbers into the maximum.
var bitGrammar = grammar{
	"COMMAND": {"setbit K N BIT", "getbit K N", "bitcount K", "bitcount K INDEX INDEX UNIT", "bitpos K BIT", "bitpos K BIT INDEX",
		"bitpos K BIT INDEX INDEX UNIT", "bitpos K BIT INDEX INDEX UNIT", "bitop not K K", "bitop OP K K K", "bitop OP K K K K",
		"bitfield K FIELDS", "bitfield K FIELDS", "bitfield K FIELDS", "bitfield_ro K get TYPE N get TYPE N", "get K", "get K", "del K"},
	"K":      {"a", "b", "c", "d"},
	"OP":     {"and", "or", "xor"},
	"BIT":    {"0", "1"},
	"N":      {"DIGIT", "1DIGIT", "2DIGIT", "6DIGIT", "17DIGIT", "#DIGIT"},
	"DIGIT":  {"0", "1", "2", "3", "4", "5", "6", "7", "8", "9"},
	"INDEX":  {"DIGIT", "1DIGIT", "6DIGIT", "-DIGIT", "-1DIGIT", "-12DIGIT"},
	"UNIT":   {"", "bit", "bit", "byte"},
	"FIELDS": {"FIELD", "FIELD FIELD", "overflow HOW FIELD FIELDS"},
	"FIELD":  {"get TYPE N", "set TYPE N VALUE", "incrby TYPE N VALUE", "incrby TYPE N -9223372036854775808"},
	"HOW":    {"wrap", "sat", "fail"},
	"TYPE":   {"iDIGIT", "uDIGIT", "i1DIGIT", "u1DIGIT", "i5DIGIT", "u5DIGIT", "i64", "u63"},
	"VALUE":  {"DIGIT", "-DIGIT", "-1", "2DIGIT", "33DIGIT", "9223372036854775807", "-4611686018427387904", "123456789012345"},
}

func TestRandomBitsLikeRedis(t *testing.T) {
	for seed := range uint64(4) {
		randomLikeRedis(t, seed, bitGrammar, "setbit a 500 1", 4000 /* steps */)
	}
}
