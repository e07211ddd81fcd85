package statestore

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// checkFiles checks files, and returns the damaged replicas and the other problems that it has found.
func (d *damageRig) checkFiles(files []filecheck.File) (replicas []raft.ReplicaKey, problems []filecheck.Finding) {
	d.t.Helper()
	for _, f := range files {
		finding, err := f.Check(d.t.Context(), filecheck.Unmetered)
		d.must(err)
		replicas = append(replicas, finding.Replicas...)
		if finding.Cause != nil {
			problems = append(problems, finding)
		}
	}
	return replicas, problems
}

func (d *damageRig) files(s *Store, group raft.GroupID) []filecheck.File {
	files, err := s.ForNode.Files(group)
	d.must(err)
	return files
}

// expectScrub checks all files of a store, and expects the given numbers of damaged replicas and of other problems.
func (d *damageRig) expectScrub(s *Store, wantReplicas, wantProblems int) {
	d.t.Helper()
	damaged, problems := d.checkFiles(d.files(s, 0 /* all groups */))
	if len(damaged) != wantReplicas || len(s.Damaged()) != wantReplicas || len(problems) != wantProblems || len(d.fatal) > 0 {
		d.t.Fatalf("the scrub has an unexpected result: damaged replicas %v, other problems %v, marked replicas %v, %d fatal errors", damaged, problems, s.Damaged(), len(d.fatal))
	}
}

func TestScrubFindsColdDamageOnce(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	defer closeTest(t, s)
	d.expectScrub(s, 0 /* replicas */, 0 /* problems */)
	d.flip(2 /* group */, 50 /* row */)
	d.expectScrub(s, 1 /* replicas */, 0 /* problems */)
	d.must(d.receive(s.Replica(key(2, 1))).Finish())
	d.expectScrub(s, 0 /* replicas */, 0 /* problems */)
	e := s.engine.(*pebbleEngine)
	// The remaining tables must pass the check, although their file still has the damaged block. Otherwise
	// each scrub would read the file a second time, at full speed, to locate the damage.
	for _, table := range e.files.Tables() {
		d.must(e.files.CheckTable(table, filecheck.Unmetered))
	}
}

func TestScrubOnlyReportsBelowLevel5(t *testing.T) {
	d := newDamageRig(t, protocol.Level4)
	s := openTest(t, d.options)
	defer closeTest(t, s)
	d.flip(2 /* group */, 50 /* row */)
	d.expectScrub(s, 0 /* replicas */, 1 /* problems */)
}

func TestScrubOfAGroup(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	for group, wantFiles := range map[raft.GroupID]int{1: 0, 2: 1, 3: 1, 4: 1, 5: 0} {
		if got := len(d.files(s, group)); got != wantFiles {
			t.Errorf("group %d has %d files, want %d", group, got, wantFiles)
		}
	}
	f := d.files(s, 2)[0]
	if found, err := f.Check(t.Context(), func(int) error { return context.Canceled }); err == nil || found.Cause != nil {
		t.Errorf("a canceled check returned %v and error %v, want an error and no finding", found, err)
	}
	closeTest(t, s)
	if _, err := f.Check(t.Context(), filecheck.Unmetered); !errors.Is(err, ErrClosed) {
		t.Errorf("a check after Close returned %v, want ErrClosed", err)
	}
}

func TestScrubReadsTheFilterOfACutTable(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	defer closeTest(t, s)
	d.must(d.receive(s.Replica(key(3, 1))).Finish())
	files := s.engine.(*pebbleEngine).files
	number, _ := pebblefiles.TableNumber(vfs.Default, d.table)
	var layout *sstable.Layout
	d.must(files.ReadTable(files.TablesIn(number)[0], func(r pebblefiles.Reader) (err error) { layout, err = r.Layout(); return err }))
	d.flipByteOf(d.table, int64(layout.Filter[0].Offset))
	if replicas, problems := d.checkFiles(d.files(s, 0 /* all groups */)); len(replicas)+len(problems) == 0 {
		t.Error("the check found nothing")
	}
}

// flipByteOf flips a bit of a file that may be in use.
func (d *damageRig) flipByteOf(path string, offset int64) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	d.must(err)
	var b [1]byte
	_, err = f.ReadAt(b[:], offset)
	d.must(err)
	_, err = f.WriteAt([]byte{b[0] ^ 1}, offset)
	d.must(errors.Join(err, f.Close()))
}

// Whichever block of keys is damaged, the scrubber finds it. If it marks a replica, a snapshot removes the damage.
func TestScrubOfEachBlock(t *testing.T) {
	for offset := 100; offset < 300_000; offset += size.Choose(t, 100_000, 8_000) {
		d := newDamageRig(t, protocol.Level5)
		text, err := os.ReadFile(d.table)
		d.must(err)
		text[offset] ^= 1
		d.must(os.WriteFile(d.table, text, 0o600))
		s := openTest(t, d.options)
		if replicas, problems := d.checkFiles(d.files(s, 0 /* all groups */)); len(replicas)+len(problems) == 0 {
			t.Fatalf("byte %d: the check found nothing", offset)
		}
		for _, id := range s.Damaged() {
			d.must(d.receive(s.Replica(id)).Finish())
			d.must(d.compact(s))
		}
		closeTest(t, s)
	}
}

// The scrubber must accept tables that were ingested, cut or deleted, and tables that have only deletions.
func TestScrubRaisesNoFalseAlarm(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	defer closeTest(t, s)
	e := s.engine.(*pebbleEngine)
	var seenTables []pebble.SSTableInfo
	var files []filecheck.File
	checkAll := func() {
		t.Helper()
		d.must(s.Flush())
		levels, err := e.db.SSTables()
		d.must(err)
		seenTables = append(seenTables, slices.Concat(levels...)...)
		files = append(files, d.files(s, 0 /* all groups */)...)
		if replicas, problems := d.checkFiles(files); len(replicas)+len(problems) > 0 {
			t.Fatalf("the check of an intact store reports the damaged replicas %v and the problems %v", replicas, problems)
		}
	}
	d.must(d.receive(s.Replica(key(3, 1))).Finish())
	checkAll()
	mustLoad(t, s.Replica(key(5, 1)), 1 /* index */, 0 /* part */)
	checkAll()
	for g := uint64(2); g <= 4; g++ {
		lo, hi := s.Replica(key(g, 1)).bounds(rowKey(10), nil)
		d.must(e.db.DeleteRange(lo, hi, pebble.NoSync))
	}
	checkAll()
	d.must(s.Replica(key(3, 1)).Destroy())
	checkAll()
	d.must(d.compact(s))
	checkAll()
	if !slices.ContainsFunc(seenTables, func(table pebble.SSTableInfo) bool { return table.Virtual }) {
		t.Error("no table was cut")
	}
}

func TestScrubReportsErrorsOfTheSystem(t *testing.T) {
	for failure, kind := range map[error]errorfs.OpKind{
		syscall.EMFILE: errorfs.OpOpen, syscall.ENOENT: errorfs.OpOpen, syscall.EIO: errorfs.OpFileReadAt,
	} {
		bubble.Test(t, func(t *testing.T) {
			d := newDamageRig(t, protocol.Level5)
			var failing atomic.Bool
			d.options.FS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if failing.Load() && op.Kind == kind && op.Path == d.table {
					return failure
				}
				return nil
			}))
			s := openTest(t, d.options)
			defer closeTest(t, s)
			// Pebble reads the statistics of its tables after it has opened.
			time.Sleep(time.Minute)
			failing.Store(true)
			if errors.Is(failure, syscall.EMFILE) {
				d.expectScrub(s, 0 /* replicas */, 1 /* problems */)
			} else {
				d.expectScrub(s, 3 /* replicas */, 0 /* problems */)
			}
			failing.Store(false)
			time.Sleep(2 * recheckFirst)
			d.expectScrub(s, 0 /* replicas */, 0 /* problems */)
		})
	}
}
