package disk

import (
	"bytes"
	"errors"
	"io"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk/disktest"
)

// matchName returns an argument for FailSync that matches one name.
func matchName(wantName string) func(string) bool {
	return func(name string) bool { return name == wantName }
}

// In TestNamesThatWereNotSynced, a process creates a directory and replaces a file, and the
// last sync fails. The next process finds both. Once it relies on them, they must survive a
// power failure.
func TestNamesThatWereNotSynced(t *testing.T) {
	fs := disktest.New(1 /* seed */)
	fs.FailSync(matchName("a"))
	if err := MakeDir(fs, "a/b"); !errors.Is(err, syscall.EIO) {
		t.Fatalf("MakeDir with a failing sync: got %v, want EIO", err)
	}
	fs = fs.AfterKill(0 /* evictPercent */)
	if err := MakeDir(fs, "a/b"); err != nil {
		t.Fatal(err)
	}
	fs = fs.AfterPowerCut(0 /* writtenPercent */)
	if _, err := fs.Stat("a/b"); err != nil {
		t.Errorf("the directory is gone: %v", err)
	}

	claim, err := ClaimDir(fs, "a/b", "logstore")
	if err != nil {
		t.Fatal(err)
	}
	fs.FailSync(matchName("a/b"))
	if err := claim.Prepare(protocol.Highest); !errors.Is(err, syscall.EIO) {
		t.Fatalf("Prepare with a failing sync: got %v, want EIO", err)
	}
	for _, restart := range []func(int) *disktest.FS{fs.AfterKill, func(int) *disktest.FS { return fs.AfterPowerCut(0) }} {
		fs = restart(0)
		claim, err := ClaimDir(fs, "a/b", "logstore")
		if err != nil {
			t.Fatal(err)
		}
		if level := claim.Level(); level != protocol.Highest {
			t.Errorf("the level is %d, want %d", level, protocol.Highest)
		}
	}
}

// TestRewriteAndSync checks that RewriteAndSync makes data durable after a failed sync, whereas a second sync
// does not.
func TestRewriteAndSync(t *testing.T) {
	want := bytes.Repeat([]byte("content"), renewStepBytes/4)
	for _, rewritten := range []bool{false, true} {
		fs := disktest.New(1 /* seed */)
		f, err := fs.Create("file", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		if err := SyncDir(fs, "."); err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(want); err != nil {
			t.Fatal(err)
		}
		fs.FailSync(matchName("file"))
		if err := f.Sync(); !errors.Is(err, syscall.EIO) {
			t.Fatalf("the failing sync: got %v, want EIO", err)
		}
		fs = fs.AfterKill(0 /* evictPercent */)
		if f, err = fs.OpenReadWrite("file", vfs.WriteCategoryUnspecified); err != nil {
			t.Fatal(err)
		}
		err = f.Sync()
		if rewritten {
			err = RewriteAndSync(f, 0, int64(len(want)))
		}
		if err != nil {
			t.Fatal(err)
		}
		if f, err = fs.AfterPowerCut(0 /* writtenPercent */).Open("file"); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(f); err != nil || bytes.Equal(got, want) != rewritten {
			t.Errorf("rewritten %v: content intact: %v, want the opposite; error: %v", rewritten, !rewritten, err)
		}
	}
}
