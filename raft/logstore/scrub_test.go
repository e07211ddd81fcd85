package logstore

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// scrubRig is a store with several segments, in which groups 2 and 3 have 30 entries each.
type scrubRig struct {
	*Store
	t  *testing.T
	fs *vfs.MemFS
	// applied is the applied index of all state machines.
	applied raft.Index
	// damageCalls counts the calls of OnDamage.
	damageCalls atomic.Int64
}

// withScrubRig calls the function test with a new scrubRig. tailBytes is the
// size of the store's cache of recent entries.
func withScrubRig(t *testing.T, tailBytes int, test func(*testing.T, *scrubRig)) {
	bubble.Test(t, func(t *testing.T) {
		r := &scrubRig{t: t, fs: vfs.NewCrashableMem()}
		o := smallSegmentOptions(t, r.fs)
		o.TailBytes = tailBytes
		o.OnDamage = func() { r.damageCalls.Add(1) }
		r.Store = mustOpen(t, o)
		defer mustClose(t, r.Store)
		r.must(r.SetIdentity(Identity{Node: 7}))
		mustCreate(t, r.Store, replicaKey(2, 1), replicaKey(3, 1))
		for range 30 {
			appendEntries(t, r.Store, replicaKey(2, 1), 1)
			appendEntries(t, r.Store, replicaKey(3, 1), 1)
		}
		test(t, r)
	})
}

func (r *scrubRig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *scrubRig) flipBit(name string, offset int64) {
	f, err := r.fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	r.must(err)
	var b [1]byte
	_, err = f.ReadAt(b[:], offset)
	r.must(err)
	_, err = f.WriteAt([]byte{b[0] ^ 1}, offset)
	r.must(errors.Join(err, f.Sync(), f.Close()))
}

// flipEntry damages an entry of group 2, and returns its file.
func (r *scrubRig) flipEntry(index raft.Index) string {
	location, _ := r.Reader(replicaKey(2, 1)).(reader).borrow(index)
	location.segment.readers.Add(-1)
	r.flipBit(location.segment.name, location.offset+500)
	return location.segment.name
}

// listFiles returns the store's files: FORMAT, votes and evidence, followed by the segments.
func (r *scrubRig) listFiles() []filecheck.File {
	files, err := r.ForNode.Files(r.t.Context(), func(context.Context, raft.ReplicaKey) (raft.Index, error) { return r.applied, nil })
	r.must(err)
	return files
}

// checkFiles checks the files for damage. wantRepaired has one element for each expected problem. The element says
// whether the check must repair that problem.
func (r *scrubRig) checkFiles(files []filecheck.File, wantRepaired ...bool) {
	r.t.Helper()
	var problems []filecheck.Finding
	for _, f := range files {
		finding, err := f.Check(r.t.Context(), filecheck.Unmetered)
		r.must(err)
		if finding.Cause != nil {
			problems = append(problems, finding)
		}
	}
	if !slices.EqualFunc(problems, wantRepaired, func(f filecheck.Finding, repaired bool) bool { return f.Repaired == repaired }) {
		r.t.Fatalf("the check found the problems %v, want one for each of these values of Repaired: %v", problems, wantRepaired)
	}
}

// checkAfterPowerCut checks that a store that is opened after a power failure has the same logs as this one.
func (r *scrubRig) checkAfterPowerCut() {
	r.t.Helper()
	s := mustOpen(r.t, smallSegmentOptions(r.t, afterPowerCut(r.fs)))
	defer mustClose(r.t, s)
	for _, id := range []raft.ReplicaKey{replicaKey(2, 1), replicaKey(3, 1)} {
		got, err := s.Load(id)
		if want, _ := r.Load(id); err != nil || got.Suspect || got.First != want.First || got.Last != want.Last || got.FirstTerm != want.FirstTerm {
			r.t.Fatalf("%v has %+v, %v, want %+v", id, got, err, want)
		}
		wantAppendedEntries(r.t, s, id)
	}
	if identity, _ := s.Identity(); identity.Node != 7 {
		r.t.Fatalf("the identity is %+v after a power failure, want node 7", identity)
	}
}

func (r *scrubRig) wantFirstIndexes(group2, group3 raft.Index) {
	r.t.Helper()
	if a, b := r.Reader(replicaKey(2, 1)).FirstIndex(), r.Reader(replicaKey(3, 1)).FirstIndex(); a != group2 || b != group3 {
		r.t.Fatalf("the logs begin at %d and %d, want %d and %d", a, b, group2, group3)
	}
}

func TestScrubRewritesEntriesFromMemory(t *testing.T) {
	for _, index := range []raft.Index{1, 15, 30} {
		withScrubRig(t, 1<<20 /* tailBytes */, func(_ *testing.T, r *scrubRig) {
			r.flipEntry(index)
			r.checkFiles(r.listFiles(), true /* repaired */)
			r.wantFirstIndexes(1, 1)
			r.checkAfterPowerCut()
			r.checkFiles(r.listFiles())
		})
	}
}

func TestScrubDropsOnlyAppliedEntries(t *testing.T) {
	for index, through := range map[raft.Index]raft.Index{1: 1, 18: 18, 30: 30} {
		withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
			r.flipEntry(index)
			r.applied = through - 1
			r.checkFiles(r.listFiles(), false /* repaired */)
			r.wantFirstIndexes(1, 1)
			appendEntries(t, r.Store, replicaKey(3, 1), 200)
			compactAndWait(t, r.Store, replicaKey(3, 1), 225)
			// Moving old entries must not stop the store.
			appendEntries(t, r.Store, replicaKey(3, 1), 20)
			r.applied = through
			r.checkFiles(r.listFiles(), true /* repaired */)
			r.wantFirstIndexes(through+1, 226)
			r.checkAfterPowerCut()
		})
	}
}

func TestScrubRepairsEachMissingFile(t *testing.T) {
	for i, hasMore := 0, true; hasMore; i++ {
		withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
			files := r.listFiles()
			hasMore = i+1 < len(files)
			r.must(r.fs.Remove(files[i].Path))
			r.checkFiles(files, true /* repaired */)
			mustAppend(t, r.Store, replicaKey(2, 1), raft.Write{HardState: &raft.HardState{Term: 2}})
			r.checkFiles(r.listFiles())
			r.wantFirstIndexes(1, 1)
			r.checkAfterPowerCut()
		})
	}
}

func TestScrubRepairsSideFiles(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(_ *testing.T, r *scrubRig) {
		r.flipBit("log/FORMAT", 18)
		r.flipBit("log/votes", 30)
		r.flipBit("log/evidence", 15)
		r.flipBit("log/evidence", evidenceSlotBytes+15)
		r.checkFiles(r.listFiles(), true, true, true /* repaired */)
		r.checkFiles(r.listFiles())
		r.checkAfterPowerCut()
	})
}

// A check must repair a damaged segment while the store is being written to.
func TestScrubBesideWrites(t *testing.T) {
	for seed := range uint64(30) {
		withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
			random, segments := rand.New(rand.NewPCG(seed, 0)), r.listFiles()[3:]
			f := segments[random.IntN(len(segments))]
			// Every fifth seed damages the segment's header, and the others damage a frame.
			r.flipBit(f.Path, []int64{random.Int64N(48), segmentHeaderBytes + random.Int64N(f.Bytes-segmentHeaderBytes)}[min(seed%5, 1)])
			r.applied = 31
			var writer sync.WaitGroup
			writer.Go(func() { appendEntries(t, r.Store, replicaKey(3, 1), 30) })
			r.checkFiles(segments, true /* repaired */)
			writer.Wait()
			r.checkFiles(r.listFiles())
			r.checkAfterPowerCut()
		})
	}
}

func TestScrubIgnoresReusedFiles(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
		var files []filecheck.File
		for range 5 {
			files = append(files, r.listFiles()...)
			compactAndWait(t, r.Store, replicaKey(2, 1), r.Reader(replicaKey(2, 1)).LastIndex())
			appendEntries(t, r.Store, replicaKey(2, 1), 100)
		}
		r.checkFiles(files)
		r.must(r.SpareRoom(true /* full */))
		r.checkFiles(files)
	})
}

func TestDamageInAFreeSegmentDoesNotCutTheLog(t *testing.T) {
	for _, index := range []raft.Index{1, 10} {
		withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
			name := r.flipEntry(index)
			compactAndWait(t, r.Store, replicaKey(2, 1), 25)
			compactAndWait(t, r.Store, replicaKey(3, 1), 25)
			files := r.listFiles()
			r.checkAfterPowerCut()
			r.checkFiles(files, true /* repaired */)
			if _, err := afterPowerCut(r.fs).Stat(name); err == nil {
				t.Error("the damaged file is still there")
			}
		})
	}
}
