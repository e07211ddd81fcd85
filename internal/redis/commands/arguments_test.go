package commands

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// TestWrongArgumentsDoNoHarm runs commands with random arguments. A command keeps executing after its first error, and
// that must never cause a panic. localDB.do also panics if a failed or read-only command changes a key, or if a command
// uses a key that its arguments do not name.
func TestWrongArgumentsDoNoHarm(t *testing.T) {
	words := strings.Fields(`0 1 -1 2 17 -300 99999999999 9223372036854775807 -9223372036854775808 1.5 -inf u8 i64 #9 1-1 5-* * $ > ~ = - + ( (1 [a none
		a b ab and not bit nx xx get ex px keepttl persist replace db count match by asc alpha store limit withscores rev byscore bylex weights aggregate
		left right before rank maxlen minid mkstream entriesread group streams block idle force justid full fromlonlat frommember byradius bybox
		m ifeq ifne ids keepref delref acked idx len overflow sat set incrby string hash list zset stream`)
	keys := strings.Fields("a b ab string hash list zset stream none")
	commands, local, rng := leaderCommands(), newLocal(), rand.New(rand.NewPCG(1, 2))
	var succeeded, failed int
	for n := range 50000 {
		if n%100 == 0 {
			local.do("flushall")
			for _, line := range []string{"set string ab", "set a 17", "hset hash a 1 b x", "rpush list a b a", "sadd b a b 1", "zadd zset 1 a 2 b",
				"geoadd ab 13 38 a 15 37 b", "xadd stream 1-1 a b", "xadd stream 2-1 a b", "xgroup create stream a 0"} {
				local.do(strings.Fields(line)...)
			}
		}
		c := commands[rng.IntN(len(commands))]
		if len(c.Subs) > 0 {
			c = c.Subs[rng.IntN(len(c.Subs))]
		}
		// PFSELFTEST is too slow for this test.
		if !c.Runs || c.Name == "pfselftest" {
			continue
		}
		args := append(strings.Split(c.Name, "|"), keys[rng.IntN(len(keys))])
		for range max(c.Arity, -c.Arity) - len(args) + rng.IntN(6) {
			args = append(args, words[rng.IntN(len(words))])
		}
		switch reply := local.do(args...); {
		case !strings.HasSuffix(reply, "\r\n"):
			t.Fatalf("%q: got %q, want a complete reply", args, reply)
		case reply[0] == '-':
			failed++
		default:
			succeeded++
		}
	}
	// The test proves little if nearly all commands fail at their first check, or if nearly none fails.
	if min(succeeded, failed) < (succeeded+failed)/20 {
		t.Errorf("%d commands succeeded and %d failed, want at least 5 %% of each", succeeded, failed)
	}
}
