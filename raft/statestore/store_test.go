package statestore

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

const testDeadline = wait.Deadline

func quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// testOptions returns options for a small store on fs. The test fails if the disk
// does.
func testOptions(t testing.TB, fs vfs.FS) Options {
	return Options{
		Dir: "state", FS: fs, Logger: quiet(), MemTableBytes: 1 << 20, Cores: 2,
		OnFatal: func(err error) { t.Errorf("the store stopped: %v", err) },
	}
}

func openTest(t testing.TB, o Options) *Store {
	t.Helper()
	s, err := Open(o)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	return s
}

func closeTest(t testing.TB, s io.Closer) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatalf("close: %v", err)
	}
}

// key returns the ID of a replica.
func key(group, replica uint64) raft.ReplicaKey {
	return raft.ReplicaKey{Group: raft.GroupID(group), Replica: raft.ReplicaID(replica)}
}

// put commits "key=value" pairs as the entry with the given index. A string without "=" deletes that key.
func put(t testing.TB, r *Replica, index raft.Index, pairs ...string) {
	t.Helper()
	b := r.NewBatch()
	for _, pair := range pairs {
		if k, v, ok := strings.Cut(pair, "="); ok {
			b.Set([]byte(k), []byte(v))
		} else {
			b.Delete([]byte(k))
		}
	}
	b.SetApplied(index, 1, membership())
	if err := b.Commit(); err != nil {
		t.Fatalf("commit: %v", err)
	}
}

func membership() raft.Membership {
	return raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 4}}}
}

// content returns everything that an iterator finds, and closes it.
func content(t testing.TB, iter *Iter) string {
	t.Helper()
	var text []string
	for ok := iter.First(); ok; ok = iter.Next() {
		text = append(text, fmt.Sprintf("%s=%s", iter.Key(), iter.Value()))
	}
	if err := iter.Close(); err != nil {
		t.Fatalf("iterate: %v", err)
	}
	return strings.Join(text, " ")
}

func wantContent(t testing.TB, r *Replica, text string) {
	t.Helper()
	if got := content(t, r.NewIter(nil, nil)); got != text {
		t.Fatalf("replica holds %q, want %q", got, text)
	}
}

// onBothEngines runs a test on both implementations.
func onBothEngines(t *testing.T, test func(t *testing.T, s *Store)) {
	t.Run("pebble", func(t *testing.T) {
		s := openTest(t, testOptions(t, vfs.NewMem()))
		test(t, s)
		closeTest(t, s)
	})
	t.Run("model", func(t *testing.T) {
		s := OpenModel(NewModel(), nil)
		test(t, s)
		closeTest(t, s)
	})
}

func TestReplicasDoNotSeeEachOther(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		a, b, c := s.Replica(key(2, 1)), s.Replica(key(2, 2)), s.Replica(key(3, 1))
		put(t, a, 1, "k=a", "\xff=x", "\x00=z")
		put(t, b, 2, "k=b")
		wantContent(t, a, "\x00=z k=a \xff=x")
		wantContent(t, b, "k=b")
		wantContent(t, c, "")
		batch := b.NewBatch()
		batch.DeleteRange(nil, nil)
		batch.SetApplied(3, 1, membership())
		if err := batch.Commit(); err != nil {
			t.Fatal(err)
		}
		wantContent(t, a, "\x00=z k=a \xff=x")
		wantContent(t, b, "")
		if index, term, m, err := b.Applied(); err != nil || index != 3 || term != 1 || m.Voters[0].Node != 4 {
			t.Fatalf("deleting all keys has also removed the applied record: %d %d %+v %v", index, term, m, err)
		}
		var seen []raft.ReplicaKey
		if err := s.EachApplied(func(id raft.ReplicaKey, _ raft.Index) { seen = append(seen, id) }); err != nil {
			t.Fatal(err)
		}
		if fmt.Sprint(seen) != "[{2 1} {2 2}]" {
			t.Fatalf("replicas are %v, want the two that have state", seen)
		}
	})
}

func TestBatchReadsItsOwnWrites(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1", "b=1", "c=1", "d=1")
		b := r.NewBatch()
		b.Set([]byte("a"), []byte("2"))
		b.Delete([]byte("b"))
		wantGet(t, b.Get, "a", "2")
		wantGet(t, b.Get, "b", "")
		wantGet(t, b.Get, "c", "1")
		b.DeleteRange([]byte("c"), []byte("d"))
		wantGet(t, b.Get, "c", "")
		b.Set([]byte("c"), []byte("3"))
		wantGet(t, b.Get, "c", "3")
		b.SetJoined([]byte("d"), []byte("he"), []byte("ad"))
		wantGet(t, b.Get, "d", "head")
		if got := content(t, b.Iter([]byte("b"), nil)); got != "c=3 d=head" {
			t.Fatalf("batch iterates over %q, want c=3 d=head", got)
		}
		// The batch is not committed yet.
		wantContent(t, r, "a=1 b=1 c=1 d=1")
		// A key that was set twice may count once.
		if n := b.Changes(); n < 4 || n > 5 {
			t.Fatalf("the batch has %d changes, want 4 or 5", n)
		}
		b.SetApplied(2, 1, membership())
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
		wantContent(t, r, "a=2 c=3 d=head")
	})
}

// wantGet checks the value of a key. The empty string means that the key must not exist.
func wantGet(t testing.TB, get func([]byte) ([]byte, bool, error), key, value string) {
	t.Helper()
	got, ok, err := get([]byte(key))
	if err != nil || ok != (value != "") || string(got) != value {
		t.Fatalf("get %q is %q, %v, %v; want %q", key, got, ok, err, value)
	}
}

func TestBatchIsRefused(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		b := r.NewBatch()
		b.Set([]byte("a"), nil)
		if err := b.Commit(); !errors.Is(err, ErrNoApplied) {
			t.Errorf("Commit without an applied record returned %v, want ErrNoApplied", err)
		}
		b = r.NewBatch()
		b.SetApplied(1, 1, membership())
		b.Set(nil, []byte("overwrites the applied record"))
		if err := b.Commit(); !errors.Is(err, ErrEmptyKey) {
			t.Errorf("Commit after Set of the empty key returned %v, want ErrEmptyKey", err)
		}
		b = r.NewBatch()
		b.SetApplied(1, 1, membership())
		b.SetJoined(nil, []byte("overwrites"), []byte("it too"))
		if err := b.Commit(); !errors.Is(err, ErrEmptyKey) {
			t.Errorf("Commit after SetJoined of the empty key returned %v, want ErrEmptyKey", err)
		}
		wantContent(t, r, "")
		if index, _, _, err := r.Applied(); index != 0 || err != nil {
			t.Errorf("the applied index is %d (error: %v), want 0", index, err)
		}
		if _, _, err := r.Get(nil); !errors.Is(err, ErrEmptyKey) {
			t.Errorf("Get of the empty key returned %v, want ErrEmptyKey", err)
		}
	})
}

func TestIterMovesBothWays(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		put(t, s.Replica(key(2, 0)), 1, "z=below")
		put(t, s.Replica(key(2, 2)), 1, "a=above")
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1", "b=2", "c=3", "d=4")
		iter := r.NewIter([]byte("b"), []byte("d"))
		defer closeTest(t, iter)
		for _, move := range []struct {
			name string
			do   func() bool
			want string
		}{
			{"first", iter.First, "b"},
			{"prev", iter.Prev, ""},
			{"last", iter.Last, "c"},
			{"prev", iter.Prev, "b"},
			{"next", iter.Next, "c"},
			{"next", iter.Next, ""},
			{"seek", func() bool { return iter.SeekGE([]byte("bb")) }, "c"},
			{"seek below", func() bool { return iter.SeekGE([]byte("a")) }, "b"},
			{"seek above", func() bool { return iter.SeekGE([]byte("x")) }, ""},
			{"seek lt", func() bool { return iter.SeekLT([]byte("c")) }, "b"},
			{"seek lt all", func() bool { return iter.SeekLT([]byte("z")) }, "c"},
		} {
			ok := move.do()
			got := ""
			if ok {
				got = string(iter.Key())
			}
			if got != move.want || iter.Valid() != ok {
				t.Fatalf("%s leads to %q (valid %v), want %q", move.name, got, iter.Valid(), move.want)
			}
		}
	})
}

func TestViewIsUnaffectedByLaterWrites(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		put(t, r, 7, "a=1", "b=1")
		v, err := r.View()
		if err != nil {
			t.Fatal(err)
		}
		put(t, r, 8, "a=2", "b", "c=2")
		check := func() {
			t.Helper()
			wantGet(t, v.Get, "a", "1")
			wantGet(t, v.Get, "b", "1")
			wantGet(t, v.Get, "c", "")
			if got := content(t, v.NewIter(nil, nil)); got != "a=1 b=1" {
				t.Fatalf("view holds %q, want a=1 b=1", got)
			}
			if index, _, _, err := v.Applied(); err != nil || index != 7 {
				t.Fatalf("the view has the applied index %d (error: %v), want 7", index, err)
			}
		}
		check()
		if err := r.Destroy(); err != nil {
			t.Fatal(err)
		}
		check()
		closeTest(t, v)
		wantContent(t, r, "")
	})
}

// copyTo streams one replica's state to another.
func copyTo(t testing.TB, source, target *Replica) raft.SnapshotMark {
	t.Helper()
	snapshot, err := source.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	defer closeTest(t, snapshot)
	install := target.NewInstall(snapshot.Mark)
	for {
		chunk, err := snapshot.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		if len(chunk) > ChunkBytes {
			t.Fatalf("a chunk has %d bytes, want at most ChunkBytes", len(chunk))
		}
		if err := install.Add(chunk); err != nil {
			t.Fatal(err)
		}
	}
	if err := install.Finish(); err != nil {
		t.Fatal(err)
	}
	return snapshot.Mark
}

func TestInstallReplacesTheState(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		a, b := s.Replica(key(2, 1)), s.Replica(key(2, 2))
		bigValue := strings.Repeat("v", 3*ChunkBytes+17)
		put(t, a, 40, "a=1", "big="+bigValue, "c=3")
		put(t, b, 9, "a=old", "old=1")
		mark := copyTo(t, a, b)
		if mark.Index != 40 || mark.Term != 1 || mark.Membership.Epoch != 1 {
			t.Fatalf("the snapshot's mark is %+v, want index 40, term 1 and epoch 1", mark)
		}
		wantContent(t, b, "a=1 big="+bigValue+" c=3")
		if index, err := b.DurableApplied(); err != nil || index != 40 {
			t.Fatalf("the durable index is %d (error: %v), want 40", index, err)
		}
		if got, ok, err := b.SnapshotMark(); err != nil || !ok || got.Index != 40 {
			t.Fatalf("after the install, SnapshotMark returned %+v, %v and error %v, want index 40", got, ok, err)
		}
		put(t, b, 41, "d=4")
		if _, ok, err := b.SnapshotMark(); err != nil || ok {
			t.Fatalf("after a later commit, SnapshotMark returned ok=%v and error %v, want no mark", ok, err)
		}
		if _, err := s.Replica(key(5, 5)).Snapshot(); !errors.Is(err, ErrNoState) {
			t.Fatalf("snapshot of a replica without state returned %v, want ErrNoState", err)
		}
	})
}

func TestBadStreamsAreRefusedAndChangeNothing(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		a, b := s.Replica(key(2, 1)), s.Replica(key(2, 2))
		put(t, a, 40, "a=1", "b=2", "c=3")
		put(t, b, 9, "mine=1")
		snapshot, err := a.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		defer closeTest(t, snapshot)
		validStream, err := snapshot.Next()
		if err != nil {
			t.Fatal(err)
		}
		wantRefused := func(name string, stream []byte) {
			t.Helper()
			install := b.NewInstall(snapshot.Mark)
			err := install.Add(stream)
			if finishErr := install.Finish(); err == nil {
				err = finishErr
			}
			if !errors.Is(err, ErrBadStream) {
				t.Errorf("%s: the install returned %v, want ErrBadStream", name, err)
			}
			if err := install.Abort(); err != nil {
				t.Errorf("%s: abort: %v", name, err)
			}
		}
		for n := range validStream {
			wantRefused(fmt.Sprintf("cut at %d", n), validStream[:n])
		}
		for n := range validStream {
			flipped := bytes.Clone(validStream)
			flipped[n] ^= 0x10
			wantRefused(fmt.Sprintf("flipped at %d", n), flipped)
		}
		wantRefused("twice", append(bytes.Clone(validStream), validStream...))
		wantContent(t, b, "mine=1")
	})
}

func TestASnapshotEncodesOnlyWhatIsAdmitted(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		a, b := s.Replica(key(2, 1)), s.Replica(key(2, 2))
		pairs := []string{"a=1", "b=" + strings.Repeat("x", ChunkBytes), "c=3"}
		put(t, a, 5, pairs...)
		snapshot, err := a.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		defer closeTest(t, snapshot)
		// Each record and the end are admitted at the third request.
		asked := ""
		admit := func(key, _ []byte) (bool, error) {
			asked += cmp.Or(string(key), ".")
			return len(asked)%3 == 0, nil
		}
		install := b.NewInstall(snapshot.Mark)
		for chunk, err := snapshot.NextAdmitted(admit); err != io.EOF; chunk, err = snapshot.NextAdmitted(admit) {
			if err := errors.Join(err, install.Add(chunk)); err != nil {
				t.Fatal(err)
			}
			if install.stream.ended && !strings.HasSuffix(asked, "...") {
				t.Fatalf("the stream has ended after the requests %q", asked)
			}
			snapshot.Idle()
		}
		if err := install.Finish(); err != nil || asked != "aaabbbccc..." {
			t.Fatalf("got the error %v after the requests %q", err, asked)
		}
		wantContent(t, b, strings.Join(pairs, " "))
	})
}

func TestSnapshotOutlivesChanges(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		a, b := s.Replica(key(2, 1)), s.Replica(key(2, 2))
		var pairs, original []string
		for i := range 200 {
			pairs = append(pairs, fmt.Sprintf("k%03d=%s", i, strings.Repeat("x", 10<<10)))
		}
		original = append(original, pairs...)
		put(t, a, 5, pairs...)
		snapshot, err := a.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		// With this limit, changes happen both while an iterator is open and between two
		// iterators.
		snapshot.chunksMax = 2
		install := b.NewInstall(snapshot.Mark)
		for n := 0; ; n++ {
			chunk, err := snapshot.Next()
			if err == io.EOF {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			if err := install.Add(chunk); err != nil {
				t.Fatal(err)
			}
			switch n {
			case 0:
				put(t, a, 6, "k150", "k199=changed", "zzz=new")
			case 1:
				if err := s.Flush(); err != nil {
					t.Fatal(err)
				}
			case 2:
				if err := a.Destroy(); err != nil {
					t.Fatal(err)
				}
			}
		}
		closeTest(t, snapshot)
		if err := install.Finish(); err != nil {
			t.Fatal(err)
		}
		wantContent(t, b, strings.Join(original, " "))
	})
}

func TestCloseFlushesAndReopenFindsIt(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	flushed := make(chan struct{}, 100)
	o.OnFlushed = func() { flushed <- struct{}{} }
	s := openTest(t, o)
	r := s.Replica(key(2, 1))
	put(t, r, 3, "a=1")
	if index, err := r.DurableApplied(); err != nil || index != 0 {
		t.Fatalf("the durable index before a flush is %d (error: %v), want 0", index, err)
	}
	if err := s.AsyncFlush(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-flushed:
	case <-time.After(testDeadline):
		t.Fatal("OnFlushed was not called")
	}
	if index, err := r.DurableApplied(); err != nil || index != 3 {
		t.Fatalf("the durable index after OnFlushed is %d (error: %v), want 3", index, err)
	}
	put(t, r, 4, "b=2")
	closeTest(t, s)
	closeTest(t, s)
	s = openTest(t, o)
	defer closeTest(t, s)
	r = s.Replica(key(2, 1))
	wantContent(t, r, "a=1 b=2")
	var seen []string
	if err := s.EachDurable(func(id raft.ReplicaKey, index raft.Index) { seen = append(seen, fmt.Sprint(id, index)) }); err != nil {
		t.Fatal(err)
	}
	if strings.Join(seen, " ") != "{2 1} 4" {
		t.Fatalf("EachDurable lists %v, want one replica at index 4", seen)
	}
}

func TestDirectoryIsRefusedWhileOpenAndWhenNewer(t *testing.T) {
	fs := vfs.NewMem()
	o := testOptions(t, fs)
	s := openTest(t, o)
	if _, err := Open(o); !errors.Is(err, disk.ErrInUse) {
		t.Errorf("a second Open returned %v, want ErrInUse", err)
	}
	closeTest(t, s)
	if err := disk.WriteFile(fs, "state/FORMAT", []byte("flotilla statestore 99\n")); err != nil {
		t.Fatal(err)
	}
	var formatErr *disk.FormatError
	if _, err := Open(o); !errors.As(err, &formatErr) || formatErr.FoundVersion != 99 {
		t.Errorf("Open of a newer format returned %v, want a FormatError", err)
	}
}
