package logstore

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

const testDeadline = wait.Deadline

func discardLogger() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// testOptions returns options for a small store on fs. The test fails if the store reports a disk failure.
func testOptions(t testing.TB, fs vfs.FS) Options {
	return Options{
		Dir: "log", FS: fs, Logger: discardLogger(), SegmentBytes: 1 << 20,
		OnFatal: func(err error) { t.Errorf("the store stopped: %v", err) },
	}
}

func mustOpen(t testing.TB, o Options) *Store {
	t.Helper()
	s, err := Open(o)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	return s
}

func mustClose(t testing.TB, s *Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatalf("close: %v", err)
	}
}

func replicaKey(group, replica uint64) raft.ReplicaKey {
	return raft.ReplicaKey{Group: raft.GroupID(group), Replica: raft.ReplicaID(replica)}
}

func mustCreate(t testing.TB, s *Store, ids ...raft.ReplicaKey) {
	t.Helper()
	for _, id := range ids {
		if err := s.Create(id, raft.Membership{}); err != nil {
			t.Fatalf("create %v: %v", id, err)
		}
	}
}

// mustAppend appends one write and waits until it is durable.
func mustAppend(t testing.TB, s *Store, id raft.ReplicaKey, w raft.Write) {
	t.Helper()
	if err := appendAndWait(s, Write{ID: id, Write: w}); err != nil {
		t.Fatalf("append to %v: %v", id, err)
	}
}

func appendAndWait(s *Store, writes ...Write) error {
	done := make(chan error, 1)
	s.Append(writes, func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-time.After(testDeadline):
		return errors.New("no answer")
	}
}

// membership returns a membership with one voter, whose node ID equals the epoch.
func membership(epoch uint64) raft.Membership {
	return raft.Membership{Epoch: epoch, Voters: []raft.Member{{Replica: 1, Node: raft.NodeID(epoch)}}}
}

func encodedMembership(epoch uint64) []byte {
	m := membership(epoch)
	return m.Encode()
}

// entriesOf returns the entries first..last of a term.
func entriesOf(first, last raft.Index, term raft.Term) []raft.Entry {
	var entries []raft.Entry
	for i := first; i <= last; i++ {
		entries = append(entries, raft.Entry{Index: i, Term: term, Kind: raft.EntryCommand, Data: fmt.Appendf(nil, "entry %d of term %d", i, term)})
	}
	return entries
}

func sameEntries(a, b []raft.Entry) bool {
	return slices.EqualFunc(a, b, func(x, y raft.Entry) bool {
		return x.Index == y.Index && x.Term == y.Term && x.Kind == y.Kind && string(x.Data) == string(y.Data)
	})
}

func wantEntries(t testing.TB, r raft.LogReader, want []raft.Entry) {
	t.Helper()
	if len(want) == 0 {
		if r.LastIndex() != r.FirstIndex()-1 {
			t.Fatalf("log is %d..%d, want it empty", r.FirstIndex(), r.LastIndex())
		}
		return
	}
	first, last := want[0].Index, want[len(want)-1].Index
	if r.FirstIndex() != first || r.LastIndex() != last {
		t.Fatalf("log is %d..%d, want %d..%d", r.FirstIndex(), r.LastIndex(), first, last)
	}
	got, err := r.Entries(first, last+1, 1<<30)
	if err != nil {
		t.Fatalf("entries %d..%d: %v", first, last, err)
	}
	if !sameEntries(got, want) {
		t.Fatalf("entries are\n%v\nwant\n%v", got, want)
	}
	for _, e := range want {
		if term, err := r.Term(e.Index); err != nil || term != e.Term {
			t.Fatalf("term of %d is %d, %v; want %d", e.Index, term, err, e.Term)
		}
	}
}

// dropTails removes the recent entries from memory, so that reads go to the
// files.
func dropTails(s *Store) {
	for _, g := range s.allGroups() {
		g.mu.Lock()
		g.evict(g.last)
		g.mu.Unlock()
	}
}

func TestWhatWasAppendedIsReadBackAfterReopen(t *testing.T) {
	fs := vfs.NewMem()
	o := testOptions(t, fs)
	s := mustOpen(t, o)
	if err := s.Create(replicaKey(2, 1), membership(1)); err != nil {
		t.Fatal(err)
	}
	entries := entriesOf(1, 5, 3)
	entries[2] = raft.Entry{Index: 3, Term: 3, Kind: raft.EntryMembership, Data: encodedMembership(2)}
	hardState := raft.HardState{Term: 3, Vote: 1}
	mustAppend(t, s, replicaKey(2, 1), raft.Write{HardState: &hardState, Entries: entries})
	check := func() {
		t.Helper()
		state, err := s.Load(replicaKey(2, 1))
		if err != nil {
			t.Fatal(err)
		}
		if state.HardState != hardState || state.First != 1 || state.Last != 5 || state.Suspect {
			t.Fatalf("the state is %+v, want entries 1 to 5 and the stored term and vote", state)
		}
		if len(state.Memberships) != 1 || state.Memberships[0].Index != 3 || state.Memberships[0].Term != 3 || state.Memberships[0].Membership.Epoch != 2 {
			t.Fatalf("memberships are %+v, want only that of entry 3", state.Memberships)
		}
		wantEntries(t, s.Reader(replicaKey(2, 1)), entries)
	}
	check()
	mustClose(t, s)
	s = mustOpen(t, o)
	defer mustClose(t, s)
	check()
	if s.Cut() {
		t.Fatal("a log that was closed cleanly counts as cut")
	}
	records := s.Replicas()
	if len(records) != 1 || records[0].ID != replicaKey(2, 1) || records[0].First.Epoch != 1 {
		t.Fatalf("replicas are %+v, want only the one that was created", records)
	}
}

func TestOverwritingTruncates(t *testing.T) {
	s := mustOpen(t, testOptions(t, vfs.NewMem()))
	defer mustClose(t, s)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	// Truncate a short log and a long one.
	for _, last := range []raft.Index{20, 500} {
		mustAppend(t, s, id, raft.Write{Reset: &raft.SnapshotMark{}})
		m := raft.Entry{Index: 12, Term: 1, Kind: raft.EntryMembership, Data: encodedMembership(9)}
		mustAppend(t, s, id, raft.Write{Entries: append(append(entriesOf(1, 11, 1), m), entriesOf(13, last, 1)...)})
		mustAppend(t, s, id, raft.Write{Entries: entriesOf(8, 10, 2)})
		want := append(entriesOf(1, 7, 1), entriesOf(8, 10, 2)...)
		wantEntries(t, s.Reader(id), want)
		dropTails(s)
		wantEntries(t, s.Reader(id), want)
		if state, err := s.Load(id); err != nil || len(state.Memberships) != 0 {
			t.Fatalf("truncated membership is still there: %+v, %v", state, err)
		}
		if _, err := s.Reader(id).Entries(11, 12, 0); !errors.Is(err, raft.ErrUnavailable) {
			t.Fatalf("reading a truncated entry returned %v, want ErrUnavailable", err)
		}
	}
}

func TestTailHoldsRecentEntriesWithinItsBudget(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	o.TailBytes = 20 * (len("entry 10 of term 1") + entryOverheadBytes)
	s := mustOpen(t, o)
	defer mustClose(t, s)
	a, b := replicaKey(2, 1), replicaKey(3, 1)
	mustCreate(t, s, a, b)
	mustAppend(t, s, a, raft.Write{Entries: entriesOf(1, 10, 1)})
	mustAppend(t, s, b, raft.Write{Entries: entriesOf(1, 9, 1)})
	mustAppend(t, s, b, raft.Write{Entries: entriesOf(10, 19, 1)})
	if n := tailLen(s, a); n != 0 {
		t.Fatalf("%d of the oldest entries are still in memory, want none", n)
	}
	if n := tailLen(s, b); n == 0 {
		t.Fatal("recent entries are not in memory")
	}
	wantEntries(t, s.Reader(a), entriesOf(1, 10, 1))
	wantEntries(t, s.Reader(b), entriesOf(1, 19, 1))
	if got, want := tailBytes(s), s.tails.bytes; got != want {
		t.Fatalf("tails hold %d bytes, the budget counts %d", got, want)
	}
}

func tailLen(s *Store, id raft.ReplicaKey) int {
	g, _ := s.group(id)
	g.mu.RLock()
	defer g.mu.RUnlock()
	return len(g.tail)
}

func tailBytes(s *Store) int {
	bytes := 0
	for _, g := range s.allGroups() {
		g.mu.RLock()
		for _, e := range g.tail {
			bytes += entryBytes(e)
		}
		g.mu.RUnlock()
	}
	return bytes
}

func TestEntriesStopsAtMaxBytesButReturnsOne(t *testing.T) {
	s := mustOpen(t, testOptions(t, vfs.NewMem()))
	defer mustClose(t, s)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	entries := entriesOf(1, 9, 1)
	mustAppend(t, s, id, raft.Write{Entries: entries})
	entrySize := len(entries[0].Data)
	for _, source := range []string{"memory", "the files"} {
		for maxBytes, want := range map[int]int{0: 1, entrySize - 1: 1, entrySize: 1, 2*entrySize - 1: 1, 2 * entrySize: 2, 3 * entrySize: 3, 1 << 20: 9} {
			got, err := s.Reader(id).Entries(1, 10, maxBytes)
			if err != nil || len(got) != want {
				t.Errorf("from %s with a limit of %d bytes: got %d entries, %v; want %d", source, maxBytes, len(got), err, want)
			}
		}
		dropTails(s)
	}
}

func TestCompactForgetsTheBeginning(t *testing.T) {
	fs := vfs.NewMem()
	o := testOptions(t, fs)
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	mustAppend(t, s, id, raft.Write{Entries: entriesOf(1, 100, 7)})
	before := s.Size(id)
	s.Compact(id, 60)
	wait.For(t, "the log is compacted", func() bool { return s.Reader(id).FirstIndex() == 61 })
	check := func() {
		t.Helper()
		wantEntries(t, s.Reader(id), entriesOf(61, 100, 7))
		if term, err := s.Reader(id).Term(60); err != nil || term != 7 {
			t.Fatalf("the term before the first entry is %d with error %v, want 7", term, err)
		}
		for _, index := range []raft.Index{1, 60} {
			if _, err := s.Reader(id).Entries(index, index+1, 0); !errors.Is(err, raft.ErrCompacted) {
				t.Fatalf("reading compacted entry %d returned %v, want ErrCompacted", index, err)
			}
		}
		if _, err := s.Reader(id).Term(59); !errors.Is(err, raft.ErrCompacted) {
			t.Fatalf("asking for the term of a compacted entry returned %v, want ErrCompacted", err)
		}
	}
	check()
	if after := s.Size(id); after >= before/2 || after <= before/4 {
		t.Errorf("compacting 60 of 100 entries changed the size from %d to %d, want a quarter to a half of it", before, after)
	}
	mustClose(t, s)
	s = mustOpen(t, o)
	defer mustClose(t, s)
	check()
	s.Compact(id, 1000)
	wait.For(t, "the log is compacted", func() bool { return s.Reader(id).FirstIndex() == 101 })
	if size := s.Size(id); size != 0 {
		t.Errorf("an empty log has %d bytes", size)
	}
	mustAppend(t, s, id, raft.Write{Entries: entriesOf(101, 102, 8)})
	wantEntries(t, s.Reader(id), entriesOf(101, 102, 8))
}

func TestResetStartsTheLogAfterTheSnapshot(t *testing.T) {
	fs := vfs.NewMem()
	o := testOptions(t, fs)
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	mustAppend(t, s, id, raft.Write{Entries: entriesOf(1, 50, 1)})
	mark := raft.SnapshotMark{Index: 200, Term: 4, Membership: membership(3)}
	mustAppend(t, s, id, raft.Write{Reset: &mark, Entries: entriesOf(201, 203, 5)})
	for range 2 {
		state, err := s.Load(id)
		if err != nil {
			t.Fatal(err)
		}
		if state.SnapshotMark == nil || state.SnapshotMark.Index != 200 || state.SnapshotMark.Membership.Voters[0].Node != 3 {
			t.Fatalf("the snapshot mark is %+v, want the one at index 200", state.SnapshotMark)
		}
		if state.First != 201 || state.FirstTerm != 4 || state.Last != 203 {
			t.Fatalf("the state is %+v, want entries 201 to 203 after term 4", state)
		}
		wantEntries(t, s.Reader(id), entriesOf(201, 203, 5))
		mustClose(t, s)
		s = mustOpen(t, o)
	}
	s.Compact(id, 202)
	wait.For(t, "the log is compacted", func() bool { return s.Reader(id).FirstIndex() == 203 })
	if state, _ := s.Load(id); state.SnapshotMark != nil {
		t.Fatalf("the snapshot mark is still set after a compaction: %+v", state.SnapshotMark)
	}
	mustClose(t, s)
}

func TestACompactionKeepsAMembership(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	mustAppend(t, s, id, raft.Write{Entries: entriesOf(1, 50, 1)})
	s.CompactKeeping(id, 20, membership(3))
	wait.For(t, "the log is compacted", func() bool { return s.Reader(id).FirstIndex() == 21 })
	mustAppend(t, s, id, raft.Write{Entries: entriesOf(51, 51, 1)})
	for range 2 {
		mustClose(t, s)
		s = mustOpen(t, o)
		if state, err := s.Load(id); err != nil || state.SnapshotMark == nil || state.SnapshotMark.Membership.Voters[0].Node != 3 {
			t.Fatalf("after a restart Load returned %+v and error %v, want the membership that was kept", state, err)
		}
	}
	mustClose(t, s)
}

func TestWritesThatDoNotFitAreRefusedWhole(t *testing.T) {
	s := mustOpen(t, testOptions(t, vfs.NewMem()))
	defer mustClose(t, s)
	a, b := replicaKey(2, 1), replicaKey(3, 1)
	mustCreate(t, s, a, b)
	mustAppend(t, s, a, raft.Write{Reset: &raft.SnapshotMark{Index: 10, Term: 1}})
	for name, badWrite := range map[string]raft.Write{
		"gap":              {Entries: entriesOf(12, 13, 1)},
		"before the start": {Entries: entriesOf(10, 11, 1)},
		"hole":             {Entries: append(entriesOf(11, 12, 1), entriesOf(14, 14, 1)...)},
	} {
		err := appendAndWait(s, Write{ID: b, Write: raft.Write{Entries: entriesOf(1, 1, 1)}}, Write{ID: a, Write: badWrite})
		var writeErr *WriteError
		if !errors.As(err, &writeErr) || writeErr.ID != a {
			t.Errorf("%s: Append returned %v, want a WriteError for the replica with the bad write", name, err)
		}
	}
	if err := appendAndWait(s, Write{ID: replicaKey(9, 9), Write: raft.Write{Entries: entriesOf(1, 1, 1)}}); !errors.Is(err, ErrNoReplica) {
		t.Errorf("a write to a replica that was never created returned %v, want ErrNoReplica", err)
	}
	wantEntries(t, s.Reader(a), nil)
	wantEntries(t, s.Reader(b), nil)
}

func TestReplicaIDIsNeverReused(t *testing.T) {
	fs := vfs.NewMem()
	o := testOptions(t, fs)
	s := mustOpen(t, o)
	mustCreate(t, s, replicaKey(2, 5))
	mustCreate(t, s, replicaKey(2, 5)) // Creating an existing replica succeeds.
	wantRefused := func(id raft.ReplicaKey) {
		t.Helper()
		if err := s.Create(id, raft.Membership{}); !errors.Is(err, ErrOldReplica) {
			t.Errorf("Create(%v) returned %v, want ErrOldReplica", id, err)
		}
	}
	wantRefused(replicaKey(2, 4))
	mustCreate(t, s, replicaKey(3, 4)) // Other groups are not affected.
	if err := s.Remove(replicaKey(2, 5)); err != nil {
		t.Fatal(err)
	}
	wantRefused(replicaKey(2, 5))
	mustClose(t, s)
	s = mustOpen(t, o)
	wantRefused(replicaKey(2, 5))
	wantRefused(replicaKey(2, 3))
	mustCreate(t, s, replicaKey(2, 6))
	mustClose(t, s)
}

func TestRemoveDeletesTheLog(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	mustCreate(t, s, id, replicaKey(3, 1))
	mustAppend(t, s, id, raft.Write{HardState: &raft.HardState{Term: 4}, Entries: entriesOf(1, 100, 1)})
	r := s.Reader(id)
	if err := s.Remove(id); err != nil {
		t.Fatal(err)
	}
	if err := s.Remove(id); err != nil {
		t.Fatalf("removing the replica a second time failed: %v", err)
	}
	for range 2 {
		if _, err := s.Load(id); !errors.Is(err, ErrNoReplica) {
			t.Errorf("loading the removed replica returned %v, want ErrNoReplica", err)
		}
		if records := s.Replicas(); len(records) != 1 || records[0].ID != replicaKey(3, 1) {
			t.Errorf("the replicas are %+v, want only that of group 3", records)
		}
		for _, seg := range s.files.used {
			if s.Reader(replicaKey(3, 1)).LastIndex() == 0 && seg.liveBytes != 0 {
				t.Errorf("%s still holds %d bytes of live entries", seg.name, seg.liveBytes)
			}
		}
		if _, err := r.Entries(50, 51, 0); err == nil {
			t.Error("a reader of the removed replica still reads")
		}
		mustClose(t, s)
		s = mustOpen(t, o)
		r = s.Reader(id)
	}
	mustClose(t, s)
}

func TestIdentityIsKept(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	s := mustOpen(t, o)
	if _, ok := s.Identity(); ok {
		t.Error("a new store has an identity")
	}
	want := Identity{ClusterID: "c", Node: 3, RandomID: "r", Name: "n", LastNodes: []byte{0, 255}}
	if err := s.SetIdentity(want); err != nil {
		t.Fatal(err)
	}
	mustClose(t, s)
	s = mustOpen(t, o)
	defer mustClose(t, s)
	got, ok := s.Identity()
	if !ok || got.Node != 3 || got.ClusterID != "c" || got.RandomID != "r" || got.Name != "n" || string(got.LastNodes) != string(want.LastNodes) {
		t.Errorf("after reopening the identity is %+v, want %+v", got, want)
	}
}

func TestDirectoryIsRefusedWhileOpenAndWhenNewer(t *testing.T) {
	for name, fs := range map[string]vfs.FS{"memory": vfs.NewMem(), "disk": vfs.Default} {
		t.Run(name, func(t *testing.T) {
			o := testOptions(t, fs)
			o.Dir = t.TempDir() + "/log"
			s := mustOpen(t, o)
			if _, err := Open(o); !errors.Is(err, disk.ErrInUse) {
				t.Errorf("a second Open returned %v, want ErrInUse", err)
			}
			mustClose(t, s)
			if err := disk.WriteFile(fs, o.Dir+"/FORMAT", []byte("flotilla logstore 99\n")); err != nil {
				t.Fatal(err)
			}
			var formatErr *disk.FormatError
			if _, err := Open(o); !errors.As(err, &formatErr) || formatErr.FoundVersion != 99 || formatErr.HighestVersion != protocol.Highest {
				t.Errorf("opening a newer format returned %v, want a FormatError", err)
			}
			if err := disk.WriteFile(fs, o.Dir+"/FORMAT", []byte("flotilla statestore 1\n")); err != nil {
				t.Fatal(err)
			}
			if _, err := Open(o); !errors.Is(err, disk.ErrForeign) {
				t.Errorf("opening the directory of another kind of store returned %v, want ErrForeign", err)
			}
		})
	}
}

func TestClosedStoreAnswersErrClosed(t *testing.T) {
	s := mustOpen(t, testOptions(t, vfs.NewMem()))
	mustCreate(t, s, replicaKey(2, 1))
	mustClose(t, s)
	mustClose(t, s)
	if err := appendAndWait(s, Write{ID: replicaKey(2, 1), Write: raft.Write{Entries: entriesOf(1, 1, 1)}}); !errors.Is(err, ErrClosed) {
		t.Errorf("Append after Close returned %v, want ErrClosed", err)
	}
	if err := s.Create(replicaKey(3, 1), raft.Membership{}); !errors.Is(err, ErrClosed) {
		t.Errorf("Create after Close returned %v, want ErrClosed", err)
	}
}

func TestAnswersComeInTheOrderOfTheQueue(t *testing.T) {
	s := mustOpen(t, testOptions(t, vfs.NewMem()))
	defer mustClose(t, s)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	var mu sync.Mutex
	var ackedIndexes []raft.Index
	const n = 300
	for i := raft.Index(1); i <= n; i++ {
		s.Append([]Write{{ID: id, Write: raft.Write{Entries: entriesOf(i, i, 1)}}}, func(err error) {
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				t.Errorf("append %d: %v", i, err)
			}
			ackedIndexes = append(ackedIndexes, i)
		})
	}
	wait.For(t, "all writes are acknowledged", func() bool { mu.Lock(); defer mu.Unlock(); return len(ackedIndexes) == n })
	if !slices.IsSorted(ackedIndexes) {
		t.Errorf("the appends were acknowledged in the order %v, want ascending indexes", ackedIndexes)
	}
}
