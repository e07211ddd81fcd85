package commands

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

func TestListsLikeRedis(t *testing.T) {
	likeRedis(t, `
		lpush l a b c
		rpush l d e
		lrange l 0 -1
		lpushx l z
		rpushx l y
		lpushx none z
		rpushx none z
		get none
		llen l
		llen none
		lpop l
		rpop l
		lpop l 2
		rpop l 2
		lpop l 0
		rpop l 9
		lpop l
		lpop l 0
		lpop l 1
		lpop l -1
		lpop l x
		lpop l 1 2
		rpop l 1 2
		rpop l -1

		hset s f x
		lpush s a
		rpushx s a
		lpop s
		lpop s 1
		lpop s x
		llen s
		lrange s 0 1
		lrange s x 1
		lpush l
		llen
		llen a b

		rpush l a b c d e f
		lrange l 1 2
		lrange l -2 -1
		lrange l -100 1
		lrange l 4 100
		lrange l 3 2
		lrange l 6 9
		lrange l 0 -7
		lrange l x 1
		lrange l 0 1.5
		lrange l -9223372036854775808 9223372036854775807
		lrange l 9223372036854775807 -9223372036854775808
		lrange none 0 -1
		lindex l 0
		lindex l -1
		lindex l 5
		lindex l 6
		lindex l -7
		lindex l x
		lindex l 9223372036854775807
		lindex l -9223372036854775808
		lindex none 0
		lindex none x
		lindex s x
		lset l 0 A
		lset l -1 F
		lset l 6 x
		lset l -7 x
		lset l x x
		lset none 0 x
		lset none x x
		lset s x x
		lrange l 0 -1
		linsert l before A 1
		linsert l AFTER F 2
		linsert l after c 3
		linsert l before none 3
		linsert l over c 3
		linsert none before c 3
		linsert none over c 3
		linsert s before c 3
		lrange l 0 -1
		ltrim l 1 -2
		lrange l 0 -1
		ltrim l x 1
		ltrim l 1 x
		ltrim s 0 1
		ltrim s x 1
		ltrim none 0 1
		ltrim l -3 100
		lrange l 0 -1
		ltrim l 2 1
		get l
		ltrim l 0 1`)
}

func TestEqualListElementsLikeRedis(t *testing.T) {
	likeRedis(t, `
		rpush l a b a c a b a <empty> a <empty>
		lrem l 2 a
		lrange l 0 -1
		lrem l -1 a
		lrange l 0 -1
		lrem l 0 <empty>
		lrange l 0 -1
		lrem l 1 none
		lrem l x b
		lrem l -9223372036854775807 b
		lrem l -9223372036854775808 a
		lrem l 9223372036854775807 c
		get l
		lrem l 0 a
		lrem l x a
		hset s f x
		lrem s 0 a
		lrem s x a

		rpush l a b c a b c a b c
		lpos l a
		lpos l z
		lpos l a rank 2
		lpos l a rank -1
		lpos l a rank -2
		lpos l a rank 4
		lpos l a rank 0
		lpos l a rank x
		lpos l a rank -9223372036854775807
		lpos l a count 0
		lpos l a count 2
		lpos l z count 0
		lpos l a count -1
		lpos l a count x
		lpos l a RANK 2 COUNT 0
		lpos l a rank -1 count 0
		lpos l a rank -2 count 1
		lpos l c maxlen 2
		lpos l c maxlen 3
		lpos l c maxlen 0
		lpos l c maxlen -1
		lpos l c maxlen x
		lpos l a rank -1 maxlen 2
		lpos l a rank -1 maxlen 3
		lpos l c count 0 maxlen 7
		lpos l c count 1 count 2
		lpos l c count
		lpos l c other 1
		lpos none c
		lpos none c count 1
		lpos none c rank 0
		lpos s c
		lpos s c rank 0`)
}

func TestListMovesLikeRedis(t *testing.T) {
	likeRedis(t, `
		rpush a 1 2 3 4 5 6 7 8
		lmove a b left right
		lmove a b LEFT left
		lmove a b right RIGHT
		lmove a b right left
		lrange a 0 -1
		lrange b 0 -1
		rpoplpush a b
		rpoplpush a a
		lmove a a left right
		lmove a a left left
		lrange a 0 -1
		lmove a b up left
		lmove a b left up
		lmove none b up left
		lmove none b left left
		rpoplpush none b
		hset s f x
		lmove none s left left
		lmove s b left left
		lmove a s left left
		rpoplpush a s
		lrange a 0 -1
		rpush one 1
		lmove one one left left
		lrange one 0 -1
		expire one 1000
		rpoplpush one one
		persist one
		expire one 1000
		lmove one two left left
		persist two
		get one

		rpush x 1 2 3 4 5
		lmpop 1 x left
		lmpop 1 x RIGHT
		lmpop 2 none x left count 2
		lmpop 2 none x left COUNT 100
		lmpop 2 none x left
		get x
		rpush x 1 2 3 4 5
		lmpop 2 x s right count 3
		lmpop 2 none s left
		lmpop 2 s x left
		lmpop 0 x left
		lmpop -1 x left
		lmpop x x left
		lmpop 2 x left
		lmpop 3 x left
		lmpop 9223372036854775807 x left
		lmpop 1 x middle
		lmpop 1 x left count
		lmpop 1 x left count 0
		lmpop 1 x left count x
		lmpop 1 x left count -1
		lmpop 1 x left count 1 count 1
		lmpop 1 x left count 0 count 1
		lmpop 1 x left other 1
		lmpop 1 x left count 9223372036854775807`)
}

// Each command finds an element or fails, so Redis never blocks.
func TestBlockingListCommandsLikeRedis(t *testing.T) {
	likeRedis(t, `
		hset s f x
		rpush a 1 2 3 4 5 6 7 8 9 10 11 12
		blpop a 0
		brpop a 0
		blpop none a 0.1
		brpop none a none 1e1
		blpop none s a 0
		blpop a s 0x10
		blpop s x
		blpop a x
		blpop a -1
		blpop a inf
		blpop a -inf
		blpop a nan
		blpop a 1e300
		blpop a <sp>1
		blpop a <empty>
		blpop a
		blmove a b left right 0
		blmove a b left up 0
		blmove a b left up x
		blmove a b left left x
		blmove s b left left x
		blmove s b left left 0
		blmove a s left left 0
		blmove a b left right
		brpoplpush a b 0
		brpoplpush a b x
		brpoplpush a b -1
		brpoplpush a s 0
		brpoplpush s b 0
		lrange a 0 -1
		lrange b 0 -1
		blmpop 0 1 a left
		blmpop 0 2 none a right count 2
		blmpop x 0 a up
		blmpop x 1 a up
		blmpop x 1 a left count 0
		blmpop x 1 a left
		blmpop x 1 s left
		blmpop -1 0 a up
		blmpop 0 0 a left
		blmpop 0 2 a left
		blmpop 0 1 a up
		blmpop 0 1 a left count 0
		blmpop 0 1 s left
		blmpop 0 1 a`)
}

// Run never blocks, so compare it with Redis inside MULTI, where Redis does not
// block either.
func TestBlockingListCommandsDoNotWait(t *testing.T) {
	redis, local := redistest.Start(t), newLocal()
	for _, line := range []string{
		"blpop a b 0", "brpop a b 0", "blmove a b left left 0", "brpoplpush a b 0", "blmpop 0 2 a b left",
	} {
		redis.Do(t, "multi")
		redis.Do(t, words(line)...)
		if want, got := redis.Do(t, "exec"), "*1\r\n"+local.do(words(line)...); got != want {
			t.Errorf("%s\n got %q\nwant %q", line, got, want)
		}
	}
}

// Each case gives the argument indexes of the keys for which a command waits, and its timeout.
func TestKeysForWhichClientsWait(t *testing.T) {
	for line, want := range map[string]string{
		"blpop a b 1.5":              "[1 2] 1.5s",
		"brpop a 0":                  "[1] 0s",
		"blmove a b left right 0.01": "[1] 10ms",
		"brpoplpush a b 0.0001":      "[1] 1ms",
		"blmpop 2 2 a b left":        "[3 4] 2s",
		"blpop a 9e15":               "[1] 2562047h47m16.854s",
		"blpop a x":                  "[] 0s",
		"blpop a":                    "[] 0s",
		"blmove a b left":            "[] 0s",
		"blmpop 2 9 a b left":        "[] 0s",
		"lpop a":                     "[] 0s",
	} {
		args := argsOf(line)
		keys, timeout := catalog.FindAtLeader(args).Wait(args)
		if got := fmt.Sprint(keys, " ", timeout); got != want {
			t.Errorf("%s: got %s, want %s", line, got, want)
		}
	}
}

// listGrammar leaves out blocking commands, because Redis would take 100 ms for
// each.
var listGrammar = grammar{
	"COMMAND": {
		"PUSH ANY ITEM ITEM ITEM", "PUSH KEY ITEM ITEM ITEM ITEM", "POP ANY", "POP ANY NUMBER", "llen ANY",
		"lrange ANY INDEX INDEX", "lrange KEY 0 -1", "lindex ANY INDEX", "lset ANY INDEX ITEM",
		"linsert ANY SIDE ITEM ITEM", "linsert KEY SIDE ITEM ITEM", "lrem ANY INDEX ITEM", "ltrim KEY NUMBER -NUMBER",
		"lpos ANY ITEM RANK COUNT MAXLEN", "lpos KEY ITEM RANK COUNT MAXLEN", "lmove ANY ANY END END", "rpoplpush ANY ANY",
		"lmpop 2 ANY ANY END", "lmpop 2 KEY ANY END count NUMBER",
	},
	"PUSH":   {"lpush", "rpush", "lpush", "rpush", "lpushx", "rpushx"},
	"POP":    {"lpop", "rpop"},
	"KEY":    {"a", "b", "c"},
	"ANY":    {"KEY", "KEY", "KEY", "KEY", "KEY", "KEY", "none", "hash"},
	"ITEM":   {"x", "y", "z", "1", "2", "3", "4"},
	"NUMBER": {"0", "1", "2", "3", "5", "8"},
	"INDEX":  {"NUMBER", "NUMBER", "-NUMBER", "x"},
	"SIDE":   {"before", "after"},
	"END":    {"left", "right"},
	"RANK":   {"", "rank INDEX"},
	"COUNT":  {"", "count INDEX"},
	"MAXLEN": {"", "maxlen NUMBER"},
}

func TestRandomListsLikeRedis(t *testing.T) {
	for seed := range uint64(3) {
		randomLikeRedis(t, seed, listGrammar, "hset hash field value", 4000 /* steps */)
	}
}
