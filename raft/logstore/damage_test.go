package logstore

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
)

// suspectFiles lists the files in which a read has met damage.
func (r *scrubRig) suspectFiles() []filecheck.File {
	return slices.DeleteFunc(r.listFiles(), func(f filecheck.File) bool { return !f.Suspect })
}

// optionsWithApplied returns options for a store whose groups 2 and 3 have applied their logs up to the given positions.
func optionsWithApplied(t *testing.T, fs vfs.FS, group2, group3 Applied) Options {
	o := smallSegmentOptions(t, fs)
	o.Applied = func([]raft.ReplicaKey) (map[raft.ReplicaKey]Applied, error) {
		return map[raft.ReplicaKey]Applied{replicaKey(2, 1): group2, replicaKey(3, 1): group3}, nil
	}
	return o
}

func TestAReadOfADamagedEntryAsksForACheck(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
		r.flipEntry(18)
		log := r.Reader(replicaKey(2, 1))
		if entries, err := log.Entries(18, 20, 1<<20); err == nil || r.damageCalls.Load() != 1 {
			t.Fatalf("reading a damaged entry returned %d entries and error %v, with %d calls of OnDamage; want an error and one call", len(entries), err, r.damageCalls.Load())
		}
		if term, err := log.Term(18); term != 1 || err != nil {
			t.Errorf("the damaged entry has term %d and error %v, want term 1", term, err)
		}
		appendEntries(t, r.Store, replicaKey(2, 1), 1)
		r.applied = 18
		r.checkFiles(r.suspectFiles(), true /* repaired */)
		r.wantFirstIndexes(19, 1)
		r.checkAfterPowerCut()
	})
}

func TestAMoveOfADamagedEntryAsksForACheck(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
		r.flipEntry(2)
		appendEntries(t, r.Store, replicaKey(3, 1), 200)
		compactAndWait(t, r.Store, replicaKey(3, 1), 225)
		appendEntries(t, r.Store, replicaKey(3, 1), 20)
		if r.damageCalls.Load() != 1 {
			t.Errorf("OnDamage was called %d times, want once", r.damageCalls.Load())
		}
		r.applied = 2
		r.checkFiles(r.suspectFiles(), true /* repaired */)
		r.wantFirstIndexes(3, 226)
		r.checkAfterPowerCut()
	})
}

func TestAReplicaDoesNotWaitForADamagedEntryForEver(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, original *scrubRig) {
		r := &scrubRig{t: t, fs: afterPowerCut(original.fs), applied: 17}
		o := smallSegmentOptions(t, r.fs)
		o.OnDamage = func() {}
		o.OnFatal = func(error) {}
		r.Store = mustOpen(t, o)
		r.flipEntry(18)
		_, _ = r.Reader(replicaKey(2, 1)).Entries(18, 19, 0)
		r.checkFiles(r.suspectFiles(), false /* repaired */)
		if r.Close() == nil {
			t.Error("the store has not stopped")
		}
		s := mustOpen(t, optionsWithApplied(t, afterPowerCut(r.fs), Applied{Index: 17}, Applied{Index: 30}))
		defer mustClose(t, s)
		if state, err := s.Load(replicaKey(2, 1)); err != nil || !state.Suspect || state.Last != 17 {
			t.Errorf("after a restart Load returned %+v and error %v, want a suspect log that ends at 17", state, err)
		}
	})
}

// TestOpenAfterAnUnfinishedRescue opens a log whose repair did not finish. The repair has moved the oldest entries to a
// position after the damage, so truncating at the damage loses them too.
func TestOpenAfterAnUnfinishedRescue(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
		r.flipEntry(18)
		r.checkFiles(r.listFiles(), false /* repaired */)
		appendEntries(t, r.Store, replicaKey(3, 1), 40)
		fs := afterPowerCut(r.fs)
		for range 2 {
			s := mustOpen(t, optionsWithApplied(t, fs, Applied{}, Applied{}))
			if state, err := s.Load(replicaKey(2, 1)); err != nil || !state.Suspect || state.First != 1 {
				t.Errorf("after a restart Load returned %+v and error %v, want a suspect log that starts at 1", state, err)
			}
			appendEntries(t, s, replicaKey(2, 1), 2)
			wantAppendedEntries(t, s, replicaKey(2, 1))
			mustClose(t, s)
		}
	})
}

func TestOpenSkipsDamageThatWasApplied(t *testing.T) {
	for name, damage := range map[string]func(r *scrubRig, f filecheck.File){
		"header":     func(r *scrubRig, f filecheck.File) { r.flipBit(f.Path, 10) },
		"checkpoint": func(r *scrubRig, f filecheck.File) { r.flipBit(f.Path, segmentHeaderBytes+frameHeaderBytes) },
		"entry":      func(r *scrubRig, f filecheck.File) { r.flipBit(f.Path, f.Bytes/2) },
		"missing":    func(r *scrubRig, f filecheck.File) { r.must(r.fs.Remove(f.Path)) },
	} {
		withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, original *scrubRig) {
			files := original.listFiles()
			// Damage each segment but the newest. The first three files are not segments.
			for _, f := range files[3 : len(files)-1] {
				r := &scrubRig{t: t, fs: afterPowerCut(original.fs)}
				damage(r, f)
				r.Store = mustOpen(t, optionsWithApplied(t, r.fs, Applied{Index: 30}, Applied{Index: 30}))
				if last := r.Reader(replicaKey(2, 1)).LastIndex(); r.Mended() == "" || last != 30 {
					t.Errorf("damage %q in %s: skipped file %q, cut %v, last entry %d; want a skipped file and last entry 30", name, f.Path, r.Mended(), r.Cut(), last)
				}
				r.checkAfterPowerCut()
				r.checkFiles(r.listFiles())
				mustClose(t, r.Store)
			}
		})
	}
}

func TestOpenSkipsABadSector(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
		badPath := r.listFiles()[4].Path
		fs := errorfs.Wrap(afterPowerCut(r.fs), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileReadAt && op.Path == badPath && op.Offset > 0 {
				return syscall.EIO
			}
			return nil
		}))
		s := mustOpen(t, optionsWithApplied(t, fs, Applied{Index: 30}, Applied{Index: 30}))
		defer mustClose(t, s)
		if s.Mended() != badPath {
			t.Errorf("Open skipped the file %q, want %s", s.Mended(), badPath)
		}
	})
}

func TestOpenSkipsOnlyAppliedEntries(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
		name, lastMissing := r.flipEntry(10), raft.Index(0)
		for _, run := range r.Reader(replicaKey(2, 1)).(reader).g.runs {
			if run.segment.name == name {
				lastMissing = run.last
			}
		}
		failingOptions := smallSegmentOptions(t, afterPowerCut(r.fs))
		failingOptions.Applied = func([]raft.ReplicaKey) (map[raft.ReplicaKey]Applied, error) { return nil, context.Canceled }
		if _, err := Open(failingOptions); !errors.Is(err, context.Canceled) {
			t.Fatalf("Open returned %v, want the error of Options.Applied", err)
		}
		for applied, wantFirst := range map[Applied]raft.Index{
			{Index: lastMissing - 1, Term: 1}: 1,
			{Index: lastMissing, Term: 0}:     1,
			{Index: lastMissing, Term: 1}:     lastMissing + 1,
			{Index: lastMissing + 1, Term: 0}: lastMissing + 2,
		} {
			s := mustOpen(t, optionsWithApplied(t, afterPowerCut(r.fs), applied, Applied{Index: 30}))
			if state, err := s.Load(replicaKey(2, 1)); err != nil || state.First != wantFirst || state.Suspect != (wantFirst == 1) {
				t.Errorf("applied %+v, missing through %d: Load returned %+v and error %v, want first index %d", applied, lastMissing, state, err, wantFirst)
			}
			mustClose(t, s)
		}
	})
}

func TestTermsSurviveMovesAndTruncations(t *testing.T) {
	withScrubRig(t, 1 /* tailBytes */, func(t *testing.T, r *scrubRig) {
		id := replicaKey(4, 1)
		mustCreate(t, r.Store, id)
		mustAppend(t, r.Store, id, raft.Write{Entries: []raft.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 2}, {Index: 3, Term: 3}}})
		files := r.listFiles()
		appendEntries(t, r.Store, replicaKey(3, 1), 20)
		mustAppend(t, r.Store, id, raft.Write{Entries: []raft.Entry{{Index: 3, Term: 2}, {Index: 4, Term: 4}, {Index: 5, Term: 4}}})
		r.flipBit(files[len(files)-1].Path, 10)
		r.checkFiles(r.listFiles(), true /* repaired */)
		reopened := mustOpen(t, smallSegmentOptions(t, afterPowerCut(r.fs)))
		defer mustClose(t, reopened)
		for _, s := range []*Store{r.Store, reopened} {
			for i, want := range []raft.Term{0, 1, 2, 2, 4, 4} {
				if term, err := s.Reader(id).Term(raft.Index(i)); term != want {
					t.Errorf("entry %d has term %d, want %d: %v", i, term, want, err)
				}
			}
		}
	})
}
