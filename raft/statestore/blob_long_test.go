//go:build long

package statestore

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// TestLongBytesOfLargeValues limits the bytes that the store writes and keeps for large values, as percentages of the
// data. The write buffers are as large as on a node with 512 MiB of memory. The limits cover only this store. On a
// node, the Raft log writes each byte once more.
func TestLongBytesOfLargeValues(t *testing.T) {
	const keys, valueBytes, shards = 4096, 100_000, 256
	const dataBytes = keys * valueBytes
	bubble.Test(t, func(t *testing.T) {
		l := newLoadRig(t, vfs.NewMem(), func(o *Options) { o.MemTableBytes = 16 << 20 })
		defer closeTest(t, l)
		checkPhase := func(phase string, writtenPercent, storedPercent int) {
			l.must(l.Flush())
			storedBytes := l.storedBytes()
			writtenBytes := int(l.disk.WrittenBytes.Swap(0))
			t.Logf("%s: wrote %.2f and stores %.2f times the data", phase, float64(writtenBytes)/dataBytes, float64(storedBytes)/dataBytes)
			l.wantAtMost("bytes written", writtenBytes, dataBytes/100*writtenPercent)
			l.wantAtMost("bytes stored", storedBytes, dataBytes/100*storedPercent)
		}
		value := noise(valueBytes)(0)
		sameValue := func(int) []byte { return value }
		l.load(2 /* group */, keys, sameValue)
		checkPhase("load", 110, 105)
		l.load(2 /* group */, keys, sameValue)
		checkPhase("overwrite", 200, 130)
		for n := 0; n < keys; n += keys / shards {
			l.commit(2 /* group */, func(b *Batch) { b.DeleteRange(numberedKey(n), numberedKey(n+keys/shards)) })
		}
		checkPhase("clear", 100, 1)
		l.must(l.Reclaim(true /* onlyDeleted */, neverEnoughSpace))
		checkPhase("reclaim", 100, 1)
	})
}
