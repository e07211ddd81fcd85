package store

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestOldRevisionsSkipLaterChanges checks that a read loads only a small part of a key's history, and that a
// compaction leaves no shortcuts behind.
func TestOldRevisionsSkipLaterChanges(t *testing.T) {
	key := []byte("k")
	for name, test := range map[string]struct {
		puts, bytes int
		deletes     bool
	}{
		"small values":           {puts: 3000, bytes: 500},
		"large values":           {puts: 60, bytes: shortcutBytes + 1},
		"deleted after each put": {puts: 3000, bytes: 500, deletes: true},
	} {
		w := newWorld(t, Settings{})
		for range test.puts {
			w.put("k", make([]byte, test.bytes))
			if test.deletes {
				must(w, Delete, &pb.DeleteRangeRequest{Key: key})
			}
			w.commit()
		}
		for _, revision := range []int64{2, int64(test.puts / 2)} {
			a, err := attemptOp(w, Range, &pb.RangeRequest{Key: key, Revision: revision})
			if err != nil || len(a.Kvs) != 1 || a.Kvs[0].ModRevision != revision {
				t.Fatalf("%s: revision %d: %.100v, %v", name, revision, a, err)
			}
			if usedBytes, historyBytes := w.batch.Space.Memory(), test.puts*test.bytes; usedBytes > historyBytes/4 {
				t.Errorf("%s: revision %d needs %d bytes, with a history of %d", name, revision, usedBytes, historyBytes)
			}
			w.keep()
			w.commit()
		}
		must(w, Delete, &pb.DeleteRangeRequest{Key: key})
		w.put("z", nil)
		must(w, Compact, &pb.CompactionRequest{Revision: w.info().Revision})
		for w.nextSweepAt() != 0 {
			w.advance(sweepAfterMs)
		}
		if bytesLeft := w.info().Bytes; bytesLeft > 50 {
			t.Errorf("%s: %d bytes are left after a compaction", name, bytesLeft)
		}
	}
}

// Histories that were stored below feature level 5 have no shortcuts.
func TestOldRevisionsCanBeReadWithoutShortcuts(t *testing.T) {
	w := newWorld(t, Settings{})
	const puts = 3
	for i := range puts {
		w.put("k", make([]byte, shortcutBytes+1+i))
	}
	env := w.env()
	e := newEtcd(env, env.Space.Key([]byte(Key(testName))))
	e.open()
	for i := range puts {
		e.index.Delete(shortcutKey([]byte("k"), historyPosition{revision: e.revision - int64(i)}))
	}
	if e.index.Len() != 1 {
		t.Fatalf("the index has %d entries for one key, want 1 and no shortcuts", e.index.Len())
	}
	firstRevision := e.revision - puts + 1
	e.save()
	w.commit()
	for i := range puts {
		a := must(w, Range, &pb.RangeRequest{Key: []byte("k"), Revision: firstRevision + int64(i)})
		if got, want := len(a.Kvs[0].Value), shortcutBytes+1+i; got != want {
			t.Errorf("put %d has %d bytes, want %d", i, got, want)
		}
	}
}
