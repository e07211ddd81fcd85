package logstore

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
)

func (r *scrubRig) suspects() []filecheck.File {
	return slices.DeleteFunc(r.list(), func(f filecheck.File) bool { return !f.Suspect })
}

// withApplied returns options for a store whose groups 2 and 3 have applied their logs up to the given positions.
func withApplied(t *testing.T, fs vfs.FS, two, three Applied) Options {
	o := smallSegments(t, fs)
	o.Applied = func([]raft.ReplicaKey) (map[raft.ReplicaKey]Applied, error) {
		return map[raft.ReplicaKey]Applied{key(2, 1): two, key(3, 1): three}, nil
	}
	return o
}

func TestAReadOfADamagedEntryAsksForACheck(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
		r.flipEntry(18)
		log := r.Reader(key(2, 1))
		if entries, err := log.Entries(18, 20, 1<<20); err == nil || r.alarms.Load() != 1 {
			t.Fatalf("read %d entries: %v, with %d alarms", len(entries), err, r.alarms.Load())
		}
		if term, err := log.Term(18); term != 1 || err != nil {
			t.Errorf("the term is %d: %v", term, err)
		}
		fill(t, r.Store, key(2, 1), 1)
		r.applied = 18
		r.expect(r.suspects(), true)
		r.wantFirst(19, 1)
		r.survivesPowerCut()
	})
}

func TestAMoveOfADamagedEntryAsksForACheck(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
		r.flipEntry(2)
		fill(t, r.Store, key(3, 1), 200)
		compactWait(t, r.Store, key(3, 1), 225)
		fill(t, r.Store, key(3, 1), 20)
		if r.alarms.Load() != 1 {
			t.Errorf("there were %d alarms", r.alarms.Load())
		}
		r.applied = 2
		r.expect(r.suspects(), true)
		r.wantFirst(3, 226)
		r.survivesPowerCut()
	})
}

func TestAReplicaDoesNotWaitForADamagedEntryForEver(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, before *scrubRig) {
		r := &scrubRig{t: t, fs: afterPowerCut(before.fs), applied: 17}
		o := smallSegments(t, r.fs)
		o.OnDamage = func() {}
		o.OnFatal = func(error) {}
		r.Store = openTest(t, o)
		r.flipEntry(18)
		_, _ = r.Reader(key(2, 1)).Entries(18, 19, 0)
		r.expect(r.suspects(), false)
		if r.Close() == nil {
			t.Error("the store has not stopped")
		}
		s := openTest(t, withApplied(t, afterPowerCut(r.fs), Applied{Index: 17}, Applied{Index: 30}))
		defer closeTest(t, s)
		if state, err := s.Load(key(2, 1)); err != nil || !state.Suspect || state.Last != 17 {
			t.Errorf("after a restart: %+v, %v", state, err)
		}
	})
}

// TestOpenAfterAnUnfinishedRescue opens a log whose repair did not finish. The repair has moved the oldest entries to a
// position after the damage, so truncating at the damage loses them too.
func TestOpenAfterAnUnfinishedRescue(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
		r.flipEntry(18)
		r.expect(r.list(), false)
		fill(t, r.Store, key(3, 1), 40)
		fs := afterPowerCut(r.fs)
		for range 2 {
			s := openTest(t, withApplied(t, fs, Applied{}, Applied{}))
			if state, err := s.Load(key(2, 1)); err != nil || !state.Suspect || state.First != 1 {
				t.Errorf("after a restart: %+v, %v", state, err)
			}
			fill(t, s, key(2, 1), 2)
			wantFilled(t, s, key(2, 1))
			closeTest(t, s)
		}
	})
}

func TestOpenSkipsDamageThatWasApplied(t *testing.T) {
	for name, damage := range map[string]func(r *scrubRig, f filecheck.File){
		"header":     func(r *scrubRig, f filecheck.File) { r.flip(f.Path, 10) },
		"checkpoint": func(r *scrubRig, f filecheck.File) { r.flip(f.Path, segmentHeaderBytes+frameHeaderBytes) },
		"entry":      func(r *scrubRig, f filecheck.File) { r.flip(f.Path, f.Bytes/2) },
		"missing":    func(r *scrubRig, f filecheck.File) { r.must(r.fs.Remove(f.Path)) },
	} {
		withScrubRig(t, 1, func(t *testing.T, before *scrubRig) {
			files := before.list()
			for _, f := range files[3 : len(files)-1] {
				r := &scrubRig{t: t, fs: afterPowerCut(before.fs)}
				damage(r, f)
				r.Store = openTest(t, withApplied(t, r.fs, Applied{Index: 30}, Applied{Index: 30}))
				if last := r.Reader(key(2, 1)).LastIndex(); r.Mended() == "" || last != 30 {
					t.Errorf("%s of %s: mended %q, cut %v, last entry %d", name, f.Path, r.Mended(), r.Cut(), last)
				}
				r.survivesPowerCut()
				r.expect(r.list())
				closeTest(t, r.Store)
			}
		})
	}
}

func TestOpenSkipsABadSector(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
		bad := r.list()[4].Path
		fs := errorfs.Wrap(afterPowerCut(r.fs), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileReadAt && op.Path == bad && op.Offset > 0 {
				return syscall.EIO
			}
			return nil
		}))
		s := openTest(t, withApplied(t, fs, Applied{Index: 30}, Applied{Index: 30}))
		defer closeTest(t, s)
		if s.Mended() != bad {
			t.Errorf("mended %q, want %s", s.Mended(), bad)
		}
	})
}

func TestOpenSkipsOnlyAppliedEntries(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
		name, missing := r.flipEntry(10), raft.Index(0)
		for _, run := range r.Reader(key(2, 1)).(reader).g.runs {
			if run.segment.name == name {
				missing = run.last
			}
		}
		failing := smallSegments(t, afterPowerCut(r.fs))
		failing.Applied = func([]raft.ReplicaKey) (map[raft.ReplicaKey]Applied, error) { return nil, context.Canceled }
		if _, err := Open(failing); !errors.Is(err, context.Canceled) {
			t.Fatalf("without the state: %v", err)
		}
		for applied, first := range map[Applied]raft.Index{
			{missing - 1, 1}: 1, {missing, 0}: 1, {missing, 1}: missing + 1, {missing + 1, 0}: missing + 2,
		} {
			s := openTest(t, withApplied(t, afterPowerCut(r.fs), applied, Applied{Index: 30}))
			if state, err := s.Load(key(2, 1)); err != nil || state.First != first || state.Suspect != (first == 1) {
				t.Errorf("applied %+v, missing through %d: %+v, %v", applied, missing, state, err)
			}
			closeTest(t, s)
		}
	})
}

func TestTermsSurviveMovesAndTruncations(t *testing.T) {
	withScrubRig(t, 1, func(t *testing.T, r *scrubRig) {
		id := key(4, 1)
		createTest(t, r.Store, id)
		appendTest(t, r.Store, id, raft.Write{Entries: []raft.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 2}, {Index: 3, Term: 3}}})
		files := r.list()
		fill(t, r.Store, key(3, 1), 20)
		appendTest(t, r.Store, id, raft.Write{Entries: []raft.Entry{{Index: 3, Term: 2}, {Index: 4, Term: 4}, {Index: 5, Term: 4}}})
		r.flip(files[len(files)-1].Path, 10)
		r.expect(r.list(), true)
		reopened := openTest(t, smallSegments(t, afterPowerCut(r.fs)))
		defer closeTest(t, reopened)
		for _, s := range []*Store{r.Store, reopened} {
			for i, want := range []raft.Term{0, 1, 2, 2, 4, 4} {
				if term, err := s.Reader(id).Term(raft.Index(i)); term != want {
					t.Errorf("entry %d has term %d, want %d: %v", i, term, want, err)
				}
			}
		}
	})
}
