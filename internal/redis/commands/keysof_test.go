package commands

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// Commands go to the groups of their keys, so these must be found without running them.
func TestKeysOfLikeRedis(t *testing.T) {
	redis := redistest.Start(t)
	for _, line := range strings.Split(`lpush a b c
		blpop a b c 0
		blmove a b left left 0
		lmpop 2 a b left count 2
		blmpop 0 2 a b left
		smove a b c
		sinterstore a b c
		sintercard 2 a b limit 2
		mset a 1 b 2
		zadd a 1 b
		bzpopmin a b 0
		zunionstore a 2 b c weights 1 2
		zintercard 1 a
		bzmpop 0 1 a min`, "\n") {
		args := fields(line)
		at, ok := Find(args).KeysOf(args)
		var keys [][]byte
		for _, i := range at {
			keys = append(keys, args[i])
		}
		want := redis.Do(t, append([]string{"command", "getkeys"}, words(line)...)...)
		if got := redistest.Written(reply.Bulks(keys), false); !ok || got != want {
			t.Errorf("%s\n got %q (%v)\nwant %q", strings.TrimSpace(line), got, ok, want)
		}
	}
	for _, line := range []string{"lmpop 3 a left", "lmpop x a left", "lmpop -1 a left", "sintercard 9223372036854775807 a", "blmpop 0 0"} {
		args := fields(line)
		if at, ok := Find(args).KeysOf(args); ok && len(at) > 0 {
			t.Errorf("%s: keys at %v", line, at)
		}
	}
}
