package statestore

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestReadsFlattenTheFirstLevel writes too few files to trigger a compaction by their
// count. Reads that have to search those files must trigger one.
func TestReadsFlattenTheFirstLevel(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r, db := s.Replica(key(2, 1)), s.engine.(*pebbleEngine).db
	for i := range 2 {
		put(t, r, raft.Index(1+i), "key="+strings.Repeat("v", 4<<10))
		mustDrain(t, s)
		if err := db.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	if n := db.Metrics().Levels[0].TablesCount; n != 2 {
		t.Fatalf("the first level has %d files, want 2", n)
	}
	b := s.engine.(*pebbleEngine).buffers.forKey(r.prefix)
	// Bypass the hot table, as if each read had a different key.
	b.stored.namespace = 0
	reader := r.NewReader()
	// This is three times as many reads as it takes to trigger the compaction with the store's options. With
	// its default options, Pebble would need five times as many.
	for range 5000 {
		if _, exists, err := reader.Get([]byte("key")); !exists {
			t.Fatalf("the key is missing: %v", err)
		}
	}
	reader.Close()
	wait.For(t, "the files are compacted", func() bool { return db.Metrics().Levels[0].TablesCount == 0 })
}
