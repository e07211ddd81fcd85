//go:build unix

package disk

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func modeOf(t *testing.T, path string) os.FileMode {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Mode().Perm()
}

func wantMode(t *testing.T, want os.FileMode, path ...string) {
	t.Helper()
	if got := modeOf(t, filepath.Join(path...)); got != want {
		t.Errorf("%s has the mode %o, want %o", filepath.Join(path...), got, want)
	}
}

func TestNewDirectoriesArePrivate(t *testing.T) {
	base := t.TempDir()
	dir := filepath.Join(base, "parent", "data")
	if err := Protect(vfs.Default, dir, "log"); err != nil {
		t.Fatal(err)
	}
	wantMode(t, 0o700, dir)
	fs := Private(vfs.Default)
	claim, err := ClaimDir(fs, filepath.Join(dir, "log"), "log")
	if err != nil {
		t.Fatal(err)
	}
	defer claim.Close()
	if err := fs.MkdirAll(filepath.Join(dir, "log", "pebble"), 0o755); err != nil {
		t.Fatal(err)
	}
	f, err := fs.OpenReadWrite(filepath.Join(dir, "log", "file"), vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	wantMode(t, 0o700, dir, "log")
	wantMode(t, 0o700, dir, "log", "pebble")
	for _, file := range []string{"FORMAT", "LOCK", "file"} {
		wantMode(t, 0o600, dir, "log", file)
	}
}

// newWorldReadableDir creates a world-readable data dir, as earlier versions did.
func newWorldReadableDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "data")
	for _, d := range []string{dir, filepath.Join(dir, "log"), filepath.Join(dir, "log", "segments")} {
		if err := os.Mkdir(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "log", "segments", "1.log"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestOldDirectoriesBecomePrivate(t *testing.T) {
	dir := newWorldReadableDir(t)
	if err := Protect(vfs.Default, dir, "log", "state"); err != nil {
		t.Fatal(err)
	}
	wantMode(t, 0o700, dir)
	wantMode(t, 0o700, dir, "log")
	wantMode(t, 0o700, dir, "log", "segments")
	wantMode(t, 0o600, dir, "log", "segments", "1.log")
}

// TestSharedDirectoriesStayOpen checks that Protect does not lock other users out if the
// data dir is a shared directory.
func TestSharedDirectoriesStayOpen(t *testing.T) {
	withOtherDir := newWorldReadableDir(t)
	if err := os.Mkdir(filepath.Join(withOtherDir, "public"), 0o755); err != nil {
		t.Fatal(err)
	}
	sticky := newWorldReadableDir(t)
	if err := os.Chmod(sticky, 0o777|os.ModeSticky); err != nil {
		t.Fatal(err)
	}
	for dir, mode := range map[string]os.FileMode{withOtherDir: 0o755, sticky: 0o777} {
		if err := Protect(vfs.Default, dir, "log"); err != nil {
			t.Fatal(err)
		}
		wantMode(t, mode, dir)
		wantMode(t, 0o700, dir, "log")
	}
}
