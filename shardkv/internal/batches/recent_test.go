package batches

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

func TestAKeyIsFetchedForAsLongAsOthersWriteIt(t *testing.T) {
	var cache KeyCache
	cache.Resize(1 << 20)
	now := int64(1)
	for _, step := range []struct {
		name             string
		afterMs          int64
		fetched, written string
		fails, isCached  bool
	}{
		{name: "the first batch", fetched: "a", written: "b", isCached: true},
		{name: "a conflict", fetched: "b", fails: true},
		{name: "another client's change", fetched: "x", written: "c"},
		{name: "a further change, after the pause", afterMs: 2 * ContentionPauseMs, fetched: "y", written: "d"},
		{name: "no change, within the pause", afterMs: ContentionPauseMs - 1, fetched: "d", written: "e"},
		{name: "no change, after the pause", afterMs: 1, fetched: "e", written: "f", isCached: true},
	} {
		now += step.afterMs
		b := &Batch{CrossGroupState: CrossGroupState{
			Fetched: map[string]keyspace.Stored{"k": {Version: 1, Body: []byte(step.fetched)}},
			changes: []keyspace.Change{{Key: []byte("k"), Body: []byte(step.written)}},
		}}
		cache.RecordBatch(b, !step.fails, func([]byte) bool { return true }, now)
		if got, known := cache.Get("k", now); known != step.isCached || (known && string(got.Body) != step.written) {
			t.Errorf("%s: the cache returns %q and %v, want %v", step.name, got.Body, known, step.isCached)
		}
	}
}
