package logstore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// smallSegmentOptions returns options for a log that often starts a new file.
func smallSegmentOptions(t testing.TB, fs vfs.FS) Options {
	o := testOptions(t, fs)
	o.SegmentBytes = 16 << 10
	o.TailBytes = 1
	o.EvidenceEvery = time.Millisecond
	return o
}

// appendEntries appends n entries of 1 KiB to a replica's log, each in a write
// of its own.
func appendEntries(t testing.TB, s *Store, id raft.ReplicaKey, n int) {
	t.Helper()
	first := s.Reader(id).LastIndex() + 1
	for i := range raft.Index(n) {
		e := raft.Entry{Index: first + i, Term: 1, Data: fmt.Appendf(make([]byte, 1000), "%d of %v", first+i, id)}
		mustAppend(t, s, id, raft.Write{Entries: []raft.Entry{e}})
	}
}

// wantAppendedEntries checks that the whole log of a replica has the content
// that appendEntries wrote.
func wantAppendedEntries(t testing.TB, s *Store, id raft.ReplicaKey) {
	t.Helper()
	r := s.Reader(id)
	for next := r.FirstIndex(); next <= r.LastIndex(); {
		entries, err := r.Entries(next, r.LastIndex()+1, 10_000)
		if err != nil {
			t.Fatalf("%v from %d: %v", id, next, err)
		}
		for _, e := range entries {
			if want := fmt.Sprintf("%d of %v", next, id); e.Index != next || !strings.HasSuffix(string(e.Data), want) {
				t.Fatalf("%v: reading entry %d returned entry %d with the data %q", id, next, e.Index, e.Data[1000:])
			}
			next++
		}
	}
}

func compactAndWait(t testing.TB, s *Store, id raft.ReplicaKey, through raft.Index) {
	t.Helper()
	s.Compact(id, through)
	wait.For(t, "the log is compacted", func() bool { return s.Reader(id).FirstIndex() == through+1 })
}

// segmentNames returns the names of the log's files.
func segmentNames(t testing.TB, fs vfs.FS) []string {
	t.Helper()
	names, err := fs.List("log/segments")
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(names)
	return names
}

func TestFilesAreUsedAgain(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := smallSegmentOptions(t, fs)
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	// Write far more than all files together can hold.
	for range 30 {
		appendEntries(t, s, id, 100)
		compactAndWait(t, s, id, s.Reader(id).LastIndex()-10)
	}
	appendEntries(t, s, id, 1) // Files are freed only after a sync.
	if n := len(segmentNames(t, fs)); n > freeMax+8 {
		t.Errorf("%d files for a log of 10 entries: %v", n, segmentNames(t, fs))
	}
	wantAppendedEntries(t, s, id)
	clone := afterPowerCut(fs)
	mustClose(t, s)
	s = mustOpen(t, smallSegmentOptions(t, clone))
	defer mustClose(t, s)
	if r := s.Reader(id); s.Cut() || r.LastIndex() != 3001 {
		t.Errorf("after a power cut the log is %d..%d, cut %v; want it to end at 3001, not cut", r.FirstIndex(), r.LastIndex(), s.Cut())
	}
	wantAppendedEntries(t, s, id)
}

func TestQuietGroupDoesNotKeepFiles(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := smallSegmentOptions(t, fs)
	s := mustOpen(t, o)
	quiet, busy := replicaKey(2, 1), replicaKey(3, 1)
	mustCreate(t, s, quiet, busy)
	membershipEntry := raft.Entry{Index: 1, Term: 1, Kind: raft.EntryMembership, Data: encodedMembership(5)}
	mustAppend(t, s, quiet, raft.Write{Entries: []raft.Entry{membershipEntry}})
	first := s.Reader(quiet).LastIndex() + 1
	appendEntries(t, s, quiet, 20)
	for range 20 {
		appendEntries(t, s, busy, 100)
		compactAndWait(t, s, busy, s.Reader(busy).LastIndex())
	}
	appendEntries(t, s, busy, 1)
	if size := int64(len(segmentNames(t, fs))) * o.SegmentBytes; size > (freeMax+slackSegments+6)*o.SegmentBytes {
		t.Errorf("21 entries keep %d bytes of files: %v", size, segmentNames(t, fs))
	}
	check := func(s *Store) {
		t.Helper()
		state, err := s.Load(quiet)
		if err != nil || state.First != 1 || state.Last != first+19 || len(state.Memberships) != 1 || state.Memberships[0].Membership.Epoch != 5 {
			t.Fatalf("the quiet group's log is %+v with error %v, want all 21 entries and the membership of epoch 5", state, err)
		}
		entries, err := s.Reader(quiet).Entries(first, first+20, 1<<20)
		if err != nil || len(entries) != 20 || !strings.HasSuffix(string(entries[19].Data), fmt.Sprintf("%d of %v", first+19, quiet)) {
			t.Fatalf("reading the quiet group's log returned %d entries and error %v, want the 20 that were written", len(entries), err)
		}
	}
	check(s)
	clone := afterPowerCut(fs)
	// Moved entries can be truncated and compacted like others.
	mustAppend(t, s, quiet, raft.Write{Entries: entriesOf(first+5, first+6, 2)})
	compactAndWait(t, s, quiet, first+2)
	mustClose(t, s)
	s = mustOpen(t, o)
	if r := s.Reader(quiet); r.FirstIndex() != first+3 || r.LastIndex() != first+6 {
		t.Errorf("the log is %d..%d, want %d..%d", r.FirstIndex(), r.LastIndex(), first+3, first+6)
	}
	mustClose(t, s)
	s = mustOpen(t, smallSegmentOptions(t, clone))
	defer mustClose(t, s)
	check(s)
}

// damageMiddle flips a byte in the middle of a file's frames.
func damageMiddle(t *testing.T, fs vfs.FS, name string) {
	editFile(t, fs, name, func(data []byte) []byte { data[len(data)/2] ^= 1; return data })
}

func TestDamageWithinTheLogIsNoticed(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, smallSegmentOptions(t, fs))
	if err := s.SetIdentity(Identity{Node: 7}); err != nil {
		t.Fatal(err)
	}
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	appendEntries(t, s, id, 60)
	mustAppend(t, s, id, raft.Write{HardState: &raft.HardState{Term: 9, Vote: 1}})
	fileCount := len(s.files.used)
	if fileCount < 4 {
		t.Fatalf("the log has only %d files, want at least 4", fileCount)
	}
	name := s.files.used[fileCount-2].name
	mustClose(t, s)
	damageMiddle(t, fs, name)
	s = mustOpen(t, smallSegmentOptions(t, fs))
	state, err := s.Load(id)
	if err != nil || !s.Cut() || !state.Suspect || state.Last >= 60 || state.Last < 10 {
		t.Errorf("cut %v, %+v, %v; want a suspect replica with the log up to the damage", s.Cut(), state, err)
	}
	if state.HardState != (raft.HardState{Term: 9, Vote: 1}) {
		t.Errorf("term and vote are %+v: they were not restored from the votes file", state.HardState)
	}
	wantAppendedEntries(t, s, id)
	// New entries continue the log where the damage began, and the old frames after the damage never come back.
	last := state.Last
	appendEntries(t, s, id, 5)
	mustClose(t, s)
	s = mustOpen(t, smallSegmentOptions(t, fs))
	defer mustClose(t, s)
	if r := s.Reader(id); s.Cut() || r.LastIndex() != last+5 {
		t.Errorf("the log is %d..%d, cut %v; want its end at %d", r.FirstIndex(), r.LastIndex(), s.Cut(), last+5)
	}
	wantAppendedEntries(t, s, id)
}

func TestLostFileIsRefused(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, smallSegmentOptions(t, fs))
	if err := s.SetIdentity(Identity{Node: 7}); err != nil {
		t.Fatal(err)
	}
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	appendEntries(t, s, id, 60)
	name := s.files.used[1].name
	mustClose(t, s)
	if err := fs.Remove(name); err != nil {
		t.Fatal(err)
	}
	var damaged *DamagedError
	if _, err := Open(smallSegmentOptions(t, fs)); !errors.As(err, &damaged) {
		t.Errorf("Open without one of the segments returned %v, want a DamagedError", err)
	}
}

func TestDamagedEntryStopsTheStore(t *testing.T) {
	fs := vfs.NewMem()
	o := smallSegmentOptions(t, fs)
	fatal := newFatalCounter()
	o.OnFatal = fatal.onFatal
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	appendEntries(t, s, id, 3)
	g, _ := s.group(id)
	r := g.runs[1]
	if _, err := r.segment.file.WriteAt([]byte{0xff}, r.offset+500); err != nil {
		t.Fatal(err)
	}
	if entries, err := s.Reader(id).Entries(2, 3, 0); err == nil {
		t.Errorf("a damaged entry is read as %v", entries)
	}
	select {
	case <-fatal.called:
	case <-time.After(testDeadline):
		t.Error("OnFatal was not called")
	}
	if err := s.Close(); err == nil {
		t.Error("a store with damage closes without an error")
	}
}

// Frames from an earlier use of a file must never be read as part of the log, even if their numbers match.
func TestOldFramesOfAFileDoNotCount(t *testing.T) {
	var f frame
	f.reset()
	f.add(recordIdentity, []byte("{}"))
	for _, nonce := range []uint64{1, 2} {
		sealFrame(f.bytes, 1, 7)
		r := frameReader{in: strings.NewReader(string(f.bytes)), header: segmentHeader{nonce: nonce}, next: 7}
		if _, _, _, ok, err := r.read(); ok != (nonce == 1) || err != nil {
			t.Errorf("nonce %d: the frame is accepted: %v, with error %v; want it accepted only with nonce 1", nonce, ok, err)
		}
	}
}

// FuzzRecords replays frames with arbitrary content. The result must be an error
// or a state, never a panic.
func FuzzRecords(f *testing.F) {
	var seed frame
	seed.reset()
	id := replicaKey(2, 1)
	seed.add(recordReplica, encodeID(id), encodeReplica(Record{ID: id, First: membership(1)}))
	seed.entries(recordEntries, id, entriesOf(1, 3, 1))
	seed.entries(recordMoved, id, entriesOf(1, 2, 1))
	seed.add(recordHardState, encodeID(id), encodeHardState(raft.HardState{Term: 1}))
	seed.add(recordCompacted, encodeID(id), encodeLogStart(logStart{index: 1, term: 1}))
	seed.add(recordReset, encodeID(id), encodeLogStart(logStart{index: 9, term: 1, mark: &raft.SnapshotMark{Membership: membership(2)}}))
	seed.add(recordExtent, encodeID(id), encodeExtent(4, 1, logStart{index: 1, term: 1}))
	seed.add(recordHighest, encodeID(id))
	seed.add(recordIdentity, []byte(`{"Node":1}`))
	seed.add(recordRemoved, encodeID(id))
	f.Add(seed.bytes[frameHeaderBytes:])
	f.Fuzz(func(_ *testing.T, payload []byte) {
		s := &Store{groups: map[raft.ReplicaKey]*group{}, highest: map[raft.GroupID]raft.ReplicaID{}, files: &segments{}}
		if s.replayFrame(&segment{}, payload, 0) == nil {
			_ = s.checkComplete()
		}
	})
}

// A node that is killed at any write during Open must be able to start again.
func TestACrashDuringOpenDoesNotMatter(t *testing.T) {
	for n := int64(1); ; n++ {
		mem := vfs.NewCrashableMem()
		failingDisk := &brokenDisk{sticky: true, err: syscall.EIO, match: func(op errorfs.Op) bool { return op.Kind.ReadOrWrite() == errorfs.OpIsWrite }}
		failingDisk.opsLeft.Store(n)
		failingDisk.armed.Store(true)
		o := testOptions(t, errorfs.Wrap(mem, failingDisk))
		o.OnFatal = func(error) {}
		s, err := Open(o)
		crashedDisk := afterPowerCut(mem)
		reopened := mustOpen(t, testOptions(t, crashedDisk))
		if reopened.Cut() {
			t.Fatalf("failure at write %d: a crash during Open (%v) is taken for a cut log", n, err)
		}
		mustClose(t, reopened)
		if err == nil {
			_ = s.Close()
			if n < 10 {
				t.Fatalf("Open needs only %d writes, want at least 10", n)
			}
			return
		}
	}
}
