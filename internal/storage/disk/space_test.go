package disk

import (
	"errors"
	"io"
	"log/slog"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

const gib = 1 << 30

func TestLevels(t *testing.T) {
	for _, c := range []struct {
		name        string
		before      Level
		free, total uint64
		want        Level
	}{
		{"a laptop whose disk is nearly full", SpaceAmple, 8 * gib, 256 * gib, SpaceAmple},
		{"a small disk", SpaceAmple, 250 << 20, 300 << 20, SpaceAmple},
		{"a small disk that fills up", SpaceAmple, 70 << 20, 300 << 20, SpaceLow},
		{"below the reserve", SpaceAmple, 511 << 20, 100 * gib, SpaceLow},
		{"a little above the reserve stays low", SpaceLow, 513 << 20, 100 * gib, SpaceLow},
		{"well above the reserve becomes ample", SpaceLow, 577 << 20, 100 * gib, SpaceAmple},
		{"below a quarter of the reserve", SpaceLow, 100 << 20, 100 * gib, SpaceExhausted},
		{"a little above a quarter of the reserve stays exhausted", SpaceExhausted, 150 << 20, 100 * gib, SpaceExhausted},
		{"from ample straight to exhausted", SpaceAmple, 0, 100 * gib, SpaceExhausted},
		{"from exhausted straight to ample", SpaceExhausted, 50 * gib, 100 * gib, SpaceAmple},
	} {
		if got := levelOf(c.before, c.free, c.total); got != c.want {
			t.Errorf("%s: level %d, want %d", c.name, got, c.want)
		}
	}
}

// smallDisk is a file system with a configurable amount of free space. Writes fail if that
// is zero.
type smallDisk struct {
	vfs.FS
	free atomic.Uint64
}

func newSmallDisk(free uint64) *smallDisk {
	d := &smallDisk{}
	d.free.Store(free)
	d.FS = errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if d.free.Load() == 0 && (op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpFileWriteAt || op.Kind == errorfs.OpCreate) {
			return syscall.ENOSPC
		}
		return nil
	}))
	return d
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free.Load(), TotalBytes: 100 * gib}, nil
}

func discardLogger() *slog.Logger { return slog.New(slog.DiscardHandler) }

func TestSpaceFollowsTheDisk(t *testing.T) {
	d := newSmallDisk(10 * gib)
	s := NewSpace(d, "data", discardLogger())
	for _, step := range []struct {
		free uint64
		want Level
	}{{10 * gib, SpaceAmple}, {400 << 20, SpaceLow}, {1 << 20, SpaceExhausted}, {400 << 20, SpaceLow}, {gib, SpaceAmple}} {
		d.free.Store(step.free)
		if got := s.Refresh(time.Now()); got != step.want || s.Level() != got {
			t.Errorf("with %d bytes free: level %d, want %d", step.free, got, step.want)
		}
	}
}

// TestWritesWaitForRoom checks that a write on a full disk completes once there is space,
// and writes each byte once.
func TestWritesWaitForRoom(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newSmallDisk(10 * gib)
		s := NewSpace(d, "data", discardLogger())
		s.AllowWaiting()
		fs := s.FS(d)
		f, err := fs.Create("log", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		d.free.Store(0)
		written := make(chan error, 1)
		go func() {
			_, err := f.Write([]byte("hello"))
			if err == nil {
				_, err = f.WriteAt([]byte("J"), 0)
			}
			written <- err
		}()
		time.Sleep(time.Minute)
		synctest.Wait()
		select {
		case err := <-written:
			t.Fatalf("the write ended without room: %v", err)
		default:
		}
		if s.Level() != SpaceExhausted || s.FailedWrites() == 0 {
			t.Errorf("level %d after %d writes without room", s.Level(), s.FailedWrites())
		}
		d.free.Store(10 * gib)
		if err := <-written; err != nil {
			t.Fatal(err)
		}
		reader, err := fs.Open("log")
		if err != nil {
			t.Fatal(err)
		}
		if text, err := io.ReadAll(reader); err != nil || string(text) != "Jello" {
			t.Errorf("the file holds %q, %v", text, err)
		}
		if s.Refresh(time.Now()) != SpaceExhausted {
			t.Error("the level is not SpaceExhausted right after a write has failed")
		}
		if s.Refresh(time.Now().Add(fullHold)) != SpaceAmple {
			t.Error("the level is not SpaceAmple after fullHold")
		}
	})
}

// TestSpaceWithAClockSetBack checks that setting the wall clock back does not prolong
// fullHold.
func TestSpaceWithAClockSetBack(t *testing.T) {
	s := NewSpace(newSmallDisk(10*gib), "data", discardLogger())
	s.noteFull(syscall.ENOSPC)
	later := time.Now().Add(fullHold)
	// Set the wall clock of later back by an hour, and leave its monotonic reading alone. The first word of such a
	// time.Time has the seconds of the wall clock from bit 30 upward.
	const second = 1 << 30
	*(*uint64)(unsafe.Pointer(&later)) -= 3600 * second
	if shift := time.Until(later.Round(0)); shift > -time.Minute {
		t.Fatalf("the clock was not set back: %v", shift)
	}
	if level := s.Refresh(later); level != SpaceAmple {
		t.Errorf("got level %d after fullHold, want ample space", level)
	}
}

// TestOperationsThatFailAtOnceOnAFullDisk covers the operations that fail on a full disk instead of waiting:
// writes to tables, which Pebble repeats, writes before AllowWaiting or after Close, and syncs.
func TestOperationsThatFailAtOnceOnAFullDisk(t *testing.T) {
	d := newSmallDisk(0)
	s := NewSpace(d, "data", discardLogger())
	fs := s.FS(d)
	wantCreateFails := func(when, name string, isTable bool) {
		t.Helper()
		_, err := fs.Create(name, vfs.WriteCategoryUnspecified)
		var full *FullError
		if !IsFull(err) || errors.As(err, &full) != isTable {
			t.Errorf("%s: got %v, want a full disk (as a FullError: %v)", when, err, isTable)
		}
	}
	wantCreateFails("before the stores are open", "log", false /* isTable */)
	s.AllowWaiting()
	wantCreateFails("a table", "000001.sst", true /* isTable */)
	s.Close()
	wantCreateFails("after Close", "log", false /* isTable */)

	broken := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync {
			return syscall.ENOSPC
		}
		return nil
	}))
	s = NewSpace(broken, "data", discardLogger())
	s.AllowWaiting()
	f, err := s.FS(broken).Create("log", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); !IsFull(err) {
		t.Errorf("a sync that failed was tried again: %v", err)
	}
}
