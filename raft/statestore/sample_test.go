package statestore

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// TestASampleOfManyTablesReadsLittle has keys with two sizes of values, in tables that overlap only in the applied
// record.
func TestASampleOfManyTablesReadsLittle(t *testing.T) {
	const tables, keysPerTable = 48, 4000
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	for table := range tables {
		b := r.NewBatch()
		b.Bulk()
		for i := range keysPerTable {
			b.Set(fmt.Appendf(nil, "%02d-%04d", table, i), []byte(strings.Repeat("v", 70+table/(tables/2)*30)))
		}
		b.SetApplied(raft.Index(table+1), 1, membership())
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
		flush(t, s)
	}
	for name, indexedBytes := range map[string]uint64{"by blocks": math.MaxInt64, "by tables first": 32 << 10} {
		parts, err := sampler{s.engine.(*pebbleEngine).files, indexedBytes}.choose(spanOf(r.id), 32)
		if err != nil {
			t.Fatal(err)
		}
		readKeys, estimate := 0, 0.0
		for _, part := range parts {
			var hi []byte
			if span.Less(part.Hi, r.end) {
				hi = part.Hi[prefixBytes:]
			}
			keys := strings.Count(content(t, r.NewIter(part.Lo[prefixBytes:], hi)), "=")
			readKeys += keys
			estimate += part.weight * float64(keys)
		}
		t.Logf("%s: read %d keys in %d parts, estimated %.0f", name, readKeys, len(parts), estimate)
		if want := float64(tables * keysPerTable); math.Abs(estimate-want) > want/10 || readKeys > tables*keysPerTable/10 {
			t.Errorf("%s: read %d keys and estimated %.0f, want a small sample of %.0f", name, readKeys, estimate, want)
		}
	}
}
