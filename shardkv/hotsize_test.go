package shardkv

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestHotKeysHaveSizes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, _ := newCrossGroupServer(t)
		defer b.server.Close()
		for _, test := range []struct {
			script, kind string
			// size is in bytes for a string, and in elements for a collection.
			size uint64
		}{
			{"redis.call('SET', KEYS[1], 'value')", "string", 5},
			{"redis.call('HSET', KEYS[1], 'a', 1, 'b', 2)", "hash", 2},
			{"redis.call('SADD', KEYS[1], 'a', 'b', 'c')", "set", 3},
			{"redis.call('ZADD', KEYS[1], 1, 'a')", "zset", 1},
			{"redis.call('XADD', KEYS[1], '*', 'a', 'b')", "stream", 1},
			{"for i = 1, 5000 do redis.call('RPUSH', KEYS[1], 'element') end", "list", 5000},
		} {
			b.eval("redis.call('DEL', KEYS[1]) " + test.script + " return 1")
			k := &flotillav1.HotKey{Key: []byte(keyIn(0))}
			b.server.group(b.id).describe(0, k)
			if k.Type != test.kind || k.Size != test.size {
				t.Errorf("a %s of size %d is described as a %q of size %d", test.kind, test.size, k.Type, k.Size)
			}
		}
	})
}
