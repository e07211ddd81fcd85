package virtual

import (
	"encoding/base64"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// spaceOf returns the size of the files of a cluster's only node, and the size that its status reports.
func spaceOf(c *nodetest.Cluster) (files, reported int) {
	for _, path := range bitrot.Files(c.Nodes[0].DataDir) {
		if info, err := os.Stat(path); err == nil {
			files += int(info.Size())
		}
	}
	for _, g := range c.Status().Groups {
		reported += int(g.GetSize().GetBytes())
	}
	return files, reported
}

// TestSpaceReturnsOnAnIdleNode makes stored values dead in each way that a user can, and then does nothing for three
// minutes. The quick run has only the first case.
func TestSpaceReturnsOnAnIdleNode(t *testing.T) {
	t.Parallel()
	const largeBytes, smallBytes = 50_000, 1000
	set := func(key, value string) []any { return []any{"SET", key, value} }
	del := func(key, _ string) []any { return []any{"DEL", key} }
	expire := func(key, _ string) []any { return []any{"EXPIRE", key, 5} }
	hset := func(key, value string) []any { return []any{"HSET", "hash", key, value} }
	once := func(command ...any) func(string, string) []any {
		return func(key, _ string) []any { return map[string][]any{"key0": command}[key] }
	}
	for _, test := range []struct {
		name             string
		keys, valueBytes int
		// write and kill return the command for a key, if any. If kill is nil, a shard moves to the other group.
		write, kill func(key, value string) []any
		// staysLive is true if as much data is stored afterwards as before.
		staysLive bool
	}{
		{"large values deleted", size.Choose(t, 60, 3000), largeBytes, set, del, false},
		{"large values expired", 60, largeBytes, set, expire, false},
		{"large values overwritten", 60, largeBytes, set, set, true},
		{"large values flushed", 60, largeBytes, set, once("FLUSHALL"), false},
		{"large values moved", 60, largeBytes, set, nil, true},
		{"small values deleted", 4000, smallBytes, set, del, false},
		{"small values expired", 4000, smallBytes, set, expire, false},
		{"small values overwritten", 4000, smallBytes, set, set, true},
		{"small values flushed", 4000, smallBytes, set, once("FLUSHALL"), false},
		{"small values moved", 4000, smallBytes, set, nil, true},
		{"a large hash deleted", 2000, 2 * smallBytes, hset, once("DEL", "hash"), false},
	}[:size.Choose(t, 1, 11)] {
		t.Run(test.name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 2})
				conn := connTo(c, 0)
				defer conn.close()
				forEachKey := func(command func(key, value string) []any) {
					for i := range test.keys {
						key := fmt.Sprint("key", i)
						value := base64.RawURLEncoding.EncodeToString(bitrot.Value(key, test.valueBytes*3/4))
						if args := command(key, value); args != nil {
							if _, err := conn.do(args...); err != nil {
								t.Fatal(err)
							}
						}
					}
				}
				dataBytes := test.keys * test.valueBytes
				forEachKey(test.write)
				time.Sleep(20 * time.Second)
				if files, _ := spaceOf(c); files < dataBytes*9/10 {
					t.Fatalf("the files have only %d of %d bytes", files, dataBytes)
				}
				if test.kill != nil {
					forEachKey(test.kill)
				} else {
					c.MoveShardOf("key0")
				}
				time.Sleep(3 * time.Minute)
				limit := dataBytes / 10
				if test.staysLive {
					limit = dataBytes * 13 / 10
				}
				files, reported := spaceOf(c)
				t.Logf("of %d bytes, the files have %d and the status reports %d", dataBytes, files, reported)
				if files > limit || reported > limit {
					t.Errorf("want at most %d bytes for both", limit)
				}
			})
		})
	}
}
