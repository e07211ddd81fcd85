package statestore

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/disk/disktest"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestAFailedSyncAndARestart lets each sync fail in turn, which leaves data in the page
// cache that is not on disk. Whatever the restarted store reports as durable must survive a
// power failure, because the Raft log drops those entries.
func TestAFailedSyncAndARestart(t *testing.T) {
	failures := 0
	for seed := range uint64(5) {
		for n := range 14 {
			fs := disktest.New(seed)
			s := openFailing(t, fs)
			r := s.Replica(key(2, 1))
			put(t, r, 1, "key=1")
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
			syncsUntilFailure := n
			fs.FailSync(func(string) bool { syncsUntilFailure--; return syncsUntilFailure < 0 })
			durableIndex := raft.Index(1)
			for index := durableIndex + 1; index < 5 && !fs.Failed(); index++ {
				put(t, r, index, fmt.Sprint("key=", index))
				if s.Flush() == nil {
					durableIndex = index
				}
			}
			if fs.Failed() {
				failures++
			}
			// Restart several times, as systemd would.
			for range 3 {
				fs = fs.AfterKill(0)
				durableIndex = checkDurable(t, openFailing(t, fs), seed, n, durableIndex)
			}
			checkDurable(t, openFailing(t, fs.AfterPowerCut(0)), seed, n, durableIndex)
		}
	}
	if failures < 40 {
		t.Errorf("only %d syncs have failed", failures)
	}
}

// openFailing opens a store whose disk may fail.
func openFailing(t *testing.T, fs *disktest.FS) *Store {
	o := testOptions(t, fs)
	o.OnFatal = func(error) {}
	return openTest(t, o)
}

// checkDurable checks that the durable index has not gone back and matches the content. It returns that index.
func checkDurable(t *testing.T, s *Store, seed uint64, failingSync int, wasDurable raft.Index) raft.Index {
	t.Helper()
	r := s.Replica(key(2, 1))
	index, err := r.DurableApplied()
	if err != nil {
		t.Fatal(err)
	}
	if index < wasDurable {
		t.Errorf("seed %d, sync %d fails: index %d was reported as durable, but now the durable index is only %d", seed, failingSync, wasDurable, index)
	}
	wantContent(t, r, fmt.Sprint("key=", index))
	return index
}
