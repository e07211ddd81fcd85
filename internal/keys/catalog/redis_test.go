package catalog

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// Commands are routed by their keys, so the catalog must find the keys without running the command.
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
		args := bytes.Fields([]byte(line))
		positions, ok := FindAtLeader(args).KeysOf(args)
		var keys [][]byte
		for _, i := range positions {
			keys = append(keys, args[i])
		}
		want := redis.Do(t, append([]string{"command", "getkeys"}, strings.Fields(line)...)...)
		if got := redistest.EncodeReply(reply.Bulks(keys), false /* resp3 */); !ok || got != want {
			t.Errorf("%s\n got %q (%v)\nwant %q", strings.TrimSpace(line), got, ok, want)
		}
	}
	for _, line := range []string{"lmpop 3 a left", "lmpop x a left", "lmpop -1 a left", "sintercard 9223372036854775807 a", "blmpop 0 0"} {
		args := bytes.Fields([]byte(line))
		if positions, ok := FindAtLeader(args).KeysOf(args); ok && len(positions) > 0 {
			t.Errorf("%s: found keys at %v in an invalid call, want none", line, positions)
		}
	}
}

// COMMAND INFO must match Redis, because clients use it to find keys and choose nodes.
func TestRowsLikeRedis(t *testing.T) {
	redis := redistest.Start(t)
	for _, c := range All() {
		if !c.AtLeader {
			continue
		}
		if c.Name == "spublish" {
			// Every node serves all channels, so the channel does not count as a key.
			continue
		}
		if c.Since > "7.0.9" {
			// CI runs Redis 7.0. TestHashExpiryAsRecorded covers newer commands.
			continue
		}
		flags, categories := statusArray(c.Flags), statusArray(c.Categories)
		row := fmt.Sprintf("*1\r\n*10\r\n$%d\r\n%s\r\n:%d\r\n%s:%d\r\n:%d\r\n:%d\r\n%s",
			len(c.Name), c.Name, c.Arity, flags, c.Keys[0], c.Keys[1], c.Keys[2], categories)
		if info := redis.Do(t, "command", "info", c.Name); !strings.HasPrefix(info, row) {
			t.Errorf("%s\n got %q\nwant %q", c.Name, row, info[:min(len(info), len(row)+20)])
		}
	}
}

// statusArray encodes words as a RESP array of simple strings.
func statusArray(words string) string {
	list := strings.Fields(words)
	text := fmt.Sprintf("*%d\r\n", len(list))
	for _, word := range list {
		text += "+" + word + "\r\n"
	}
	return text
}
