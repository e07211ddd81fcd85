package logstore

import (
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestAFullDiskIsWaitedFor fills the disk at the n-th operation that needs space, and frees space later. Writes must
// wait until then, succeed, and survive a restart.
func TestAFullDiskIsWaitedFor(t *testing.T) {
	runsWithFullDisk := 0
	for n := int64(1); n <= 120; n += 7 {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				var armed, full atomic.Bool
				var opsLeft atomic.Int64
				opsLeft.Store(n)
				fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
					switch op.Kind {
					case errorfs.OpCreate, errorfs.OpRename, errorfs.OpFileWrite, errorfs.OpFileWriteAt:
						if armed.Load() && opsLeft.Add(-1) <= 0 {
							full.Store(true)
							return syscall.ENOSPC
						}
					}
					return nil
				}))
				space := disk.NewSpace(fs, "log", discardLogger())
				o := testOptions(t, space.FS(fs))
				o.SegmentBytes = 128 << 10
				s := mustOpen(t, o)
				space.AllowWaiting()
				id := replicaKey(2, 1)
				mustCreate(t, s, id)
				armed.Store(true)
				time.AfterFunc(5*time.Second, func() { armed.Store(false) })
				const last = 60
				for i := raft.Index(1); i <= last; i++ {
					w := raft.Write{Entries: []raft.Entry{{Index: i, Term: 1, Data: make([]byte, 8<<10)}}}
					if i%10 == 0 {
						w.HardState = &raft.HardState{Term: raft.Term(i), Vote: 1}
					}
					if err := appendAndWait(s, Write{ID: id, Write: w}); err != nil {
						t.Fatal(err)
					}
				}
				if full.Load() {
					runsWithFullDisk++
				}
				armed.Store(false)
				mustClose(t, s)
				s = mustOpen(t, testOptions(t, fs))
				defer mustClose(t, s)
				if state, err := s.Load(id); err != nil || s.Cut() || state.Last != last || state.HardState.Term != last {
					t.Errorf("after a restart: state %+v, cut %v, error %v; want all entries and the last term", state, s.Cut(), err)
				}
			})
		})
	}
	if runsWithFullDisk < 10 {
		t.Errorf("the disk was full in only %d runs, want at least 10", runsWithFullDisk)
	}
}

// TestSpareRoom checks that the store deletes its free files when the disk is nearly full.
func TestSpareRoom(t *testing.T) {
	fs := vfs.NewMem()
	o := testOptions(t, fs)
	o.SegmentBytes = 64 << 10
	s := mustOpen(t, o)
	defer mustClose(t, s)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	for i := raft.Index(1); i <= 100; i++ {
		if err := appendAndWait(s, Write{ID: id, Write: raft.Write{Entries: []raft.Entry{{Index: i, Term: 1, Data: make([]byte, 8<<10)}}}}); err != nil {
			t.Fatal(err)
		}
	}
	s.Compact(id, 100)
	countFiles := func() int {
		names, err := fs.List("log/segments")
		if err != nil {
			t.Fatal(err)
		}
		return len(names)
	}
	// SpareRoom waits for the writer, so the compaction has been handled when it
	// returns.
	if err := s.SpareRoom(false /* full */); err != nil {
		t.Fatal(err)
	}
	if n := countFiles(); n < 8 {
		t.Fatalf("only %d files are kept, want at least 8", n)
	}
	if err := s.SpareRoom(true /* full */); err != nil {
		t.Fatal(err)
	}
	// The active file, one free file, and the file being preallocated may remain.
	wait.For(t, "files are removed", func() bool { return countFiles() <= 1+freeMaxFull+1 })
}
