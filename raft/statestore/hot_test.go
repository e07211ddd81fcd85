package statestore

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

func flush(t testing.TB, s *Store) {
	t.Helper()
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
}

// isHot reports whether the hot table has a key, so that a read would not reach Pebble.
func isHot(r *Replica, key string) bool {
	b := r.engine.(*pebbleEngine).buffers.forKey(r.prefix)
	_, _, err := b.read(b.stored.dataVersion, []byte(key), nil, func() ([]byte, bool, error) { return nil, false, ErrClosed })
	return err == nil
}

func TestAKeyStaysHotThroughFlushes(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "read=1", "written=1")
	flush(t, s)
	wantGet(t, r.Get, "read", "1")
	oldView, err := r.View()
	if err != nil {
		t.Fatal(err)
	}
	defer oldView.Close()
	for i, value := range []string{"2", "a longer value", "3"} {
		put(t, r, raft.Index(2+i), "read="+value, "written="+value)
		if flush(t, s); !isHot(r, "read") || !isHot(r, "written") {
			t.Errorf("want both keys in the hot table; the key that was read: %t, the key that was only written: %t", isHot(r, "read"), isHot(r, "written"))
		}
		wantGet(t, oldView.Get, "read", "1")
		wantGet(t, r.Get, "read", value)
	}
	largeValue := strings.Repeat("v", hotEntryBytesMax)
	put(t, r, 5, "read="+largeValue)
	flush(t, s)
	wantGet(t, r.Get, "read", largeValue)
}

func TestBulkDataIsHotOnlyAfterARead(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=old")
	flush(t, s)
	b := r.NewBatch()
	b.Bulk()
	b.Set([]byte("a"), []byte("new"))
	b.SetApplied(2, 1 /* term */, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	if flush(t, s); isHot(r, "a") {
		t.Error("the key is hot after the flush")
	}
	if wantGet(t, r.Get, "a", "new"); !isHot(r, "a") {
		t.Error("the key is not hot after a read")
	}
}

func TestTheHotTableKeepsItsLimitAndWhatIsRead(t *testing.T) {
	const limit = 1 << 20
	h, version := newHotTable(limit), dataVersion{namespace: 1, drains: 1}
	h.add(version, []byte("often"), []byte("value"), true /* exists */)
	for i := range 50_000 {
		h.add(version, fmt.Append(nil, i), make([]byte, 100), true /* exists */)
		if _, _, found := h.get(version, []byte("often"), nil); !found {
			t.Fatalf("a key that is read all the time is gone after %d others", i)
		}
	}
	bytes := 0
	for i := range h.parts {
		bytes += h.parts[i].young.Bytes() + h.parts[i].old.Bytes()
	}
	if bytes > limit*21/20 || bytes < limit/2 {
		t.Errorf("the hot table has %d bytes, with a limit of %d", bytes, limit)
	}
}

// TestReadersSeeNoOutdatedValue flushes commits while readers fill the hot table. Each
// commit writes its own number to all keys.
func TestReadersSeeNoOutdatedValue(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	// The table is so small that entries are evicted.
	o.HotBytes = hotParts << 9
	s := openTest(t, o)
	defer closeTest(t, s)
	const keyCount, commitCount = 300, 60
	r := s.Replica(key(2, 1))
	var lastCommit atomic.Int64
	commit := func(n int) {
		var pairs []string
		for k := range keyCount {
			pairs = append(pairs, fmt.Sprint(k, "=", n))
		}
		put(t, r, raft.Index(n), pairs...)
		lastCommit.Store(int64(n))
		flush(t, s)
	}
	commit(1)
	var readers sync.WaitGroup
	defer readers.Wait()
	defer lastCommit.Store(commitCount)
	for range 2 {
		readers.Go(func() {
			for minCommit := lastCommit.Load(); minCommit < commitCount && !t.Failed(); minCommit = lastCommit.Load() {
				view, err := r.View()
				if err != nil {
					t.Error(err)
					return
				}
				applied, _, _, _ := view.Applied()
				for k := range keyCount {
					viewValue, _, _ := view.Get(fmt.Append(nil, k))
					latestValue, _, _ := r.Get(fmt.Append(nil, k))
					if n, _ := strconv.ParseInt(string(latestValue), 10, 64); string(viewValue) != fmt.Sprint(applied) || n < minCommit {
						t.Errorf("after commit %d, key %d has %s, and %s in a view of commit %d", minCommit, k, latestValue, viewValue, applied)
						break
					}
				}
				view.Close()
			}
		})
	}
	for n := 2; n <= commitCount; n++ {
		commit(n)
	}
}

// TestAnOldViewAddsNothingToTheHotTable checks that an old view does not add its value to the hot
// table after Pebble has got a newer one.
func TestAnOldViewAddsNothingToTheHotTable(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=1")
	flush(t, s)
	oldView, err := r.View()
	if err != nil {
		t.Fatal(err)
	}
	defer oldView.Close()
	put(t, r, 2, "a=2")
	flush(t, s)
	wantGet(t, oldView.Get, "a", "1")
	wantGet(t, r.Get, "a", "2")
}

// TestAReaderDuringADrainAddsNothingToTheHotTable checks that a view does not add an old value to the
// hot table when a drain has written the key, but the next dataVersion has not begun.
func TestAReaderDuringADrainAddsNothingToTheHotTable(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=1")
	flush(t, s)
	oldView, err := r.View()
	if err != nil {
		t.Fatal(err)
	}
	defer oldView.Close()
	b, drained := r.engine.(*pebbleEngine).buffers.forKey(r.prefix), new(memtable.Table)
	drained.Set(memtable.Hash([]byte("a")), []byte("a"), []byte("2"), nil, 2 /* commit */, 0 /* viewedCommit */)
	if err := b.write(drained, noPause); err != nil {
		t.Fatal(err)
	}
	wantGet(t, oldView.Get, "a", "1")
	b.mu.Lock()
	b.finishWrite()
	b.mu.Unlock()
	wantGet(t, r.Get, "a", "2")
}

func TestALargeBatchInvalidatesHotKeys(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=old")
	put(t, r, 2, "a=new", "large="+strings.Repeat("v", r.engine.(*pebbleEngine).buffers.forKey(r.prefix).sizeLimit()))
	wantGet(t, r.Get, "a", "new")
}

func TestAnInstallInvalidatesHotKeys(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	target, source := s.Replica(key(2, 1)), s.Replica(key(2, 2))
	put(t, target, 1, "a=old")
	put(t, source, 2, "a=new")
	flush(t, s)
	wantGet(t, target.Get, "a", "old")
	copyTo(t, source, target)
	wantGet(t, target.Get, "a", "new")
}

// TestDeletingSmallRangesKeepsHotKeys deletes many small ranges, as a group does after
// several small shards have moved away.
func TestDeletingSmallRangesKeepsHotKeys(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "read=1", "39a=gone")
	flush(t, s)
	wantGet(t, r.Get, "read", "1")
	b := r.NewBatch()
	for i := range 40 {
		b.DeleteRange(fmt.Append(nil, i, "a"), fmt.Append(nil, i, "b"))
	}
	b.SetApplied(2, 1 /* term */, raft.Membership{})
	err := b.Commit()
	if _, exists, _ := r.Get([]byte("39a")); err != nil || exists || !isHot(r, "read") {
		t.Errorf("the deleted key exists: %t, want false; the other key is hot: %t, want true; error: %v", exists, isHot(r, "read"), err)
	}
}

func TestTheHotTableCanBeResized(t *testing.T) {
	h, version := newHotTable(1<<20), dataVersion{namespace: 1, drains: 1}
	cachedKeys := func(addedKeys int) (count int) {
		for i := range addedKeys {
			h.add(version, []byte{byte(i), byte(i >> 8)}, make([]byte, 1000), true /* exists */)
		}
		for i := range 8000 {
			if h.has(version, []byte{byte(i), byte(i >> 8)}) {
				count++
			}
		}
		return count
	}
	if h.resize(8 << 20); cachedKeys(8000) < 2000 {
		t.Error("the table has not grown")
	}
	if h.resize(1 << 20); cachedKeys(0) > 1000 || cachedKeys(8000) > 1000 {
		t.Error("the table has not shrunk")
	}
}
