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

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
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
	// alarms counts the calls of OnDamage.
	alarms atomic.Int64
}

func withScrubRig(t *testing.T, tailBytes int, test func(*testing.T, *scrubRig)) {
	bubble.Test(t, func(t *testing.T) {
		r := &scrubRig{t: t, fs: vfs.NewCrashableMem()}
		o := smallSegments(t, r.fs)
		o.TailBytes = tailBytes
		o.OnDamage = func() { r.alarms.Add(1) }
		r.Store = openTest(t, o)
		defer closeTest(t, r.Store)
		r.must(r.SetIdentity(Identity{Node: 7}))
		createTest(t, r.Store, key(2, 1), key(3, 1))
		for range 30 {
			fill(t, r.Store, key(2, 1), 1)
			fill(t, r.Store, key(3, 1), 1)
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

func (r *scrubRig) flip(name string, at int64) {
	f, err := r.fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	r.must(err)
	var b [1]byte
	_, err = f.ReadAt(b[:], at)
	r.must(err)
	_, err = f.WriteAt([]byte{b[0] ^ 1}, at)
	r.must(errors.Join(err, f.Sync(), f.Close()))
}

// flipEntry damages an entry of group 2, and returns its file.
func (r *scrubRig) flipEntry(index raft.Index) string {
	at, _ := r.Reader(key(2, 1)).(reader).borrow(index)
	at.segment.readers.Add(-1)
	r.flip(at.segment.name, at.at+500)
	return at.segment.name
}

func (r *scrubRig) list() []filecheck.File {
	files, err := r.Files(r.t.Context(), func(context.Context, raft.ReplicaKey) (raft.Index, error) { return r.applied, nil })
	r.must(err)
	return files
}

// expect checks the files for damage. repaired has one element for each expected problem, which says whether the check
// repairs it.
func (r *scrubRig) expect(files []filecheck.File, repaired ...bool) {
	r.t.Helper()
	var problems []filecheck.Finding
	for _, f := range files {
		found, err := f.Check(r.t.Context(), filecheck.Unmetered)
		r.must(err)
		if found.Cause != nil {
			problems = append(problems, found)
		}
	}
	if !slices.EqualFunc(problems, repaired, func(f filecheck.Finding, repaired bool) bool { return f.Repaired == repaired }) {
		r.t.Fatalf("found %v, want repaired: %v", problems, repaired)
	}
}

// survivesPowerCut checks that the next Open has the same logs.
func (r *scrubRig) survivesPowerCut() {
	r.t.Helper()
	s := openTest(r.t, smallSegments(r.t, afterPowerCut(r.fs)))
	defer closeTest(r.t, s)
	for _, id := range []raft.ReplicaKey{key(2, 1), key(3, 1)} {
		got, err := s.Load(id)
		if want, _ := r.Load(id); err != nil || got.Suspect || got.First != want.First || got.Last != want.Last || got.FirstTerm != want.FirstTerm {
			r.t.Fatalf("%v has %+v, %v, want %+v", id, got, err, want)
		}
		wantFilled(r.t, s, id)
	}
	if identity, _ := s.Identity(); identity.Node != 7 {
		r.t.Fatalf("the identity is %+v", identity)
	}
}

func (r *scrubRig) wantFirst(two, three raft.Index) {
	r.t.Helper()
	if a, b := r.Reader(key(2, 1)).FirstIndex(), r.Reader(key(3, 1)).FirstIndex(); a != two || b != three {
		r.t.Fatalf("the logs begin at %d and %d, want %d and %d", a, b, two, three)
	}
}

func TestScrubRewritesEntriesFromMemory(t *testing.T) {
	for _, index := range []raft.Index{1, 15, 30} {
		withScrubRig(t, 1<<20, func(_ *testing.T, r *scrubRig) {
			r.flipEntry(index)
			r.expect(r.list(), true)
			r.wantFirst(1, 1)
			r.survivesPowerCut()
			r.expect(r.list())
		})
	}
}

func TestScrubDropsOnlyAppliedEntries(t *testing.T) {
	for index, through := range map[raft.Index]raft.Index{1: 1, 18: 18, 30: 30} {
		withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
			r.flipEntry(index)
			r.applied = through - 1
			r.expect(r.list(), false)
			r.wantFirst(1, 1)
			fill(t, r.Store, key(3, 1), 200)
			compactWait(t, r.Store, key(3, 1), 225)
			// Moving old entries must not stop the store.
			fill(t, r.Store, key(3, 1), 20)
			r.applied = through
			r.expect(r.list(), true)
			r.wantFirst(through+1, 226)
			r.survivesPowerCut()
		})
	}
}

func TestScrubRepairsEachMissingFile(t *testing.T) {
	for i, more := 0, true; more; i++ {
		withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
			files := r.list()
			more = i+1 < len(files)
			r.must(r.fs.Remove(files[i].Path))
			r.expect(files, true)
			appendTest(t, r.Store, key(2, 1), raft.Write{HardState: &raft.HardState{Term: 2}})
			r.expect(r.list())
			r.wantFirst(1, 1)
			r.survivesPowerCut()
		})
	}
}

func TestScrubRepairsSideFiles(t *testing.T) {
	withScrubRig(t, 1, func(_ *testing.T, r *scrubRig) {
		r.flip("log/FORMAT", 18)
		r.flip("log/votes", 30)
		r.flip("log/evidence", 15)
		r.flip("log/evidence", evidenceSlotBytes+15)
		r.expect(r.list(), true, true, true)
		r.expect(r.list())
		r.survivesPowerCut()
	})
}

func TestScrubBesideWrites(t *testing.T) {
	for seed := range uint64(30) {
		withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
			random, segments := rand.New(rand.NewPCG(seed, 0)), r.list()[3:]
			f := segments[random.IntN(len(segments))]
			r.flip(f.Path, []int64{random.Int64N(48), segmentHeaderBytes + random.Int64N(f.Bytes-segmentHeaderBytes)}[min(seed%5, 1)])
			r.applied = 31
			var writing sync.WaitGroup
			writing.Go(func() { fill(t, r.Store, key(3, 1), 30) })
			r.expect(segments, true)
			writing.Wait()
			r.expect(r.list())
			r.survivesPowerCut()
		})
	}
}

func TestScrubIgnoresReusedFiles(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
		var files []filecheck.File
		for range 5 {
			files = append(files, r.list()...)
			compactWait(t, r.Store, key(2, 1), r.Reader(key(2, 1)).LastIndex())
			fill(t, r.Store, key(2, 1), 100)
		}
		r.expect(files)
		r.must(r.SpareRoom(true))
		r.expect(files)
	})
}

func TestDamageInAFreeSegmentDoesNotCutTheLog(t *testing.T) {
	for _, index := range []raft.Index{1, 10} {
		withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
			name := r.flipEntry(index)
			compactWait(t, r.Store, key(2, 1), 25)
			compactWait(t, r.Store, key(3, 1), 25)
			files := r.list()
			r.survivesPowerCut()
			r.expect(files, true)
			if _, err := afterPowerCut(r.fs).Stat(name); err == nil {
				t.Error("the damaged file is still there")
			}
		})
	}
}
