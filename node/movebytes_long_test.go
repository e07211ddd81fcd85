//go:build long

package node

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/slowdisk"
)

// countedTables counts the bytes that a node reads from and writes to the files of its state store.
type countedTables struct {
	vfs.FS
	counted *slowdisk.FS
}

func (fs countedTables) of(name string) vfs.FS {
	if strings.HasSuffix(name, ".sst") || strings.HasSuffix(name, ".blob") {
		return fs.counted
	}
	return fs.FS
}

func (fs countedTables) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	return fs.of(name).Open(name, options...)
}

func (fs countedTables) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.of(name).Create(name, category)
}

// TestLongTheBytesOfAMove counts what three nodes read, write and send for each byte of a shard that moves between two of
// their groups. The block cache is too small to hide a read.
func TestLongTheBytesOfAMove(t *testing.T) {
	const nodes, valueBytes, shardBytes = 3, 2000, 40 << 20
	inWorld(t, func(t *testing.T, cl *world) {
		tables := &slowdisk.FS{FS: vfs.Default}
		cache := pebble.NewCache(4 << 20)
		defer cache.Unref()
		cl.adjust = func(_ int, o *Options) {
			o.fs = countedTables{vfs.Default, tables}
			o.Cache = cache
		}
		cl.createClusterAs(nodes, cluster.Shape{Shards: 2, Groups: 2})
		cl.SetSetting("verify-every", "off")
		kv, random, value := cl.Client(), rand.NewChaCha8([32]byte{}), make([]byte, valueBytes)
		for i := range shardBytes / valueBytes {
			succeed(random.Read(value))(t)
			succeed(kv.Put(t.Context(), fmt.Sprint("{shard}", i), value))(t)
		}
		// The first move leaves the shard in files that no compaction has to touch.
		cl.MoveShardOf("{shard}")
		type counts struct{ read, stored, logged, sent float64 }
		count := func() (c counts) {
			time.Sleep(2 * time.Minute) // The stores flush what they have in memory.
			c.read, c.stored = float64(tables.ReadBytes.Load()), float64(tables.WrittenBytes.Load())
			for i, from := range cl.Nodes {
				c.logged += cl.Metric(i, "flotilla_log_sync_bytes_total")
				for _, to := range cl.Nodes {
					c.sent += float64(cl.Net.SentBytes(from.Host, to.Host))
				}
			}
			return c
		}
		before := count()
		cl.MoveShardOf("{shard}")
		after := count()
		for _, check := range []struct {
			what      string
			bytes     float64
			low, high float64
		}{
			// Each replica of the source computes a digest, its leader reads the pages, and the target's leader reads back
			// what is no longer in its memory. Without a cache, each page also reads some index blocks again.
			{"read", after.read - before.read, 4, 6.5},
			{"written to the logs", after.logged - before.logged, 3, 3.3},
			{"written to the stores", after.stored - before.stored, 2.9, 3.6},
			// The pages cross the network only if the two leaders are on different nodes.
			{"sent", after.sent - before.sent, 2, 3.4},
		} {
			perByte := check.bytes / shardBytes
			t.Logf("%.2f bytes are %s for each byte moved", perByte, check.what)
			if perByte < check.low || perByte > check.high {
				t.Errorf("want %.1f to %.1f bytes %s", check.low, check.high, check.what)
			}
		}
	})
}
