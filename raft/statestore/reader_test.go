package statestore

import (
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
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

// TestAScanViewCausesNoCompaction reads ten times as much as would trigger one.
func TestAScanViewCausesNoCompaction(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := openTest(t, testOptions(t, vfs.NewMem()))
		defer closeTest(t, s)
		r, db := s.Replica(key(2, 1)), s.engine.(*pebbleEngine).db
		for i := range 2 {
			put(t, r, raft.Index(1+i), "key="+strings.Repeat("v", 64<<10))
			flush(t, s)
		}
		tablesAfterScans := func(open func() (*View, error)) int64 {
			for range 1000 {
				view, err := open()
				if err != nil {
					t.Fatal(err)
				}
				it := view.NewIter(nil, nil)
				if !it.First() {
					t.Fatalf("the key is missing: %v", it.Error())
				}
				closeTest(t, it)
				closeTest(t, view)
			}
			time.Sleep(time.Second)
			return db.Metrics().Levels[0].TablesCount
		}
		if n := tablesAfterScans(r.ScanView); n != 2 {
			t.Errorf("after scans the first level has %d files, want 2", n)
		}
		if n := tablesAfterScans(r.View); n != 0 {
			t.Errorf("after ordinary reads the first level has %d files, want 0", n)
		}
	})
}

// TestAScanViewKeepsItsState opens a view while the latest commit is in the buffer, in Pebble's memtable, or in a file.
func TestAScanViewKeepsItsState(t *testing.T) {
	for place, move := range map[string]func(*Store){
		"buffer":   func(*Store) {},
		"memtable": func(s *Store) { mustDrain(t, s) },
		"file":     func(s *Store) { flush(t, s) },
	} {
		s := openTest(t, testOptions(t, vfs.NewMem()))
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=old")
		flush(t, s)
		put(t, r, 2, "a=wanted")
		move(s)
		view, err := r.ScanView()
		if err != nil {
			t.Fatal(err)
		}
		put(t, r, 3, "a=later")
		flush(t, s)
		if err := r.Destroy(); err != nil {
			t.Fatal(err)
		}
		it := view.NewIter(nil, nil)
		if !it.First() || string(it.Value()) != "wanted" {
			t.Errorf("with the commit in a %s, the view has %q", place, it.Value())
		}
		closeTest(t, it)
		closeTest(t, view)
		closeTest(t, s)
	}
}
