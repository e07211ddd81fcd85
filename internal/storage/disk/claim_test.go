package disk

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

func claimTestDir(t *testing.T, fs vfs.FS) *Claim {
	t.Helper()
	c, err := ClaimDir(fs, "store", "teststore")
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func formatOf(t *testing.T, fs vfs.FS) string {
	t.Helper()
	text, err := readSmall(fs, "store/FORMAT")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestFormatOfEachLevel checks that release 0.1.0 can open a new directory, and refuses it
// once it is prepared for level 2.
func TestFormatOfEachLevel(t *testing.T) {
	fs := vfs.NewMem()
	c := claimTestDir(t, fs)
	if got := formatOf(t, fs); got != "flotilla teststore 1\n" || c.Level() != 1 {
		t.Errorf("a new directory has level %d and %q", c.Level(), got)
	}
	if err := c.Prepare(2); err != nil {
		t.Fatal(err)
	}
	var kind string
	var level int
	if _, err := fmt.Sscanf(formatOf(t, fs), "flotilla %s %d\n", &kind, &level); err != nil || kind != "teststore" || level != 2 {
		t.Errorf("release 0.1.0 would call the directory foreign: %q %d, %v", kind, level, err)
	}
	if err := c.Prepare(1); err != nil {
		t.Errorf("preparing for a lower level: got %v, want nil", err)
	}
	if got := formatOf(t, fs); got != "flotilla teststore 2\n(0.2.0)\n" || c.Level() != 2 {
		t.Errorf("a directory for level 2 has level %d and %q", c.Level(), got)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if err := c.Prepare(2); err != nil {
		t.Errorf("preparing a closed claim for the level that it has: got %v, want nil", err)
	}
	c = claimTestDir(t, fs)
	if c.Level() != 2 {
		t.Errorf("reopened with level %d, want 2", c.Level())
	}
	var tooOld *protocol.TooOldError
	if err := c.Prepare(protocol.Highest + 1); !errors.As(err, &tooOld) {
		t.Errorf("a level that this build does not know: got %v, want a TooOldError", err)
	}
	c.Close()
}

// After Close, another process may own the directory.
func TestAClosedClaimWritesNothing(t *testing.T) {
	fs := vfs.NewMem()
	c := claimTestDir(t, fs)
	c.Close()
	if err := c.Prepare(2); !errors.Is(err, os.ErrClosed) {
		t.Errorf("Prepare after Close: got %v, want os.ErrClosed", err)
	}
	if got := formatOf(t, fs); got != "flotilla teststore 1\n" {
		t.Errorf("the closed claim has written %q", got)
	}
}

// TestPreparedIsDurable checks that a power failure during Prepare leaves the old or the new level, and that a later one
// never loses the new level, no matter how much unsynced data survives.
func TestPreparedIsDurable(t *testing.T) {
	fs := vfs.NewCrashableMem()
	crash := func(when string, wantLevels ...uint32) {
		for seed := range uint64(101) {
			clone := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: int(seed), RNG: rand.New(rand.NewPCG(seed, 0))})
			// ClaimDir would hide the loss of the FORMAT file by writing a new one.
			if level, err := readFormat(clone, "store", "teststore"); err != nil || !slices.Contains(wantLevels, level) {
				t.Fatalf("after a crash %s with seed %d: got level %d and error %v, want one of %d", when, seed, level, err, wantLevels)
			}
			claimTestDir(t, clone)
		}
	}
	isPreparing := false
	steps := 0
	c := claimTestDir(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(errorfs.Op) error {
		if isPreparing {
			steps++
			crash(fmt.Sprintf("before step %d of Prepare", steps), 1, 2)
		}
		return nil
	})))
	crash("before Prepare", 1)
	isPreparing = true
	if err := c.Prepare(2); err != nil || steps == 0 {
		t.Fatalf("Prepare took %d steps and returned %v, want some steps and nil", steps, err)
	}
	crash("after Prepare", 2)
}

// TestFormatOfANewerRelease checks that the refusal names the release to start, if the
// FORMAT file has one.
func TestFormatOfANewerRelease(t *testing.T) {
	const intact = " The data is intact: start "
	for text, want := range map[string]string{
		"flotilla teststore 10\n(0.10.0)\n":                       "(format 10, this version supports up to 9)." + intact + "release 0.10.0 or a later one",
		"flotilla teststore 10 (1.0.0-rc.1+x) and more\n":         "release 1.0.0-rc.1+x or a later one",
		"flotilla teststore 10\n":                                 intact + "the newer version again",
		"flotilla teststore 10 ()":                                intact + "the newer version again",
		"flotilla teststore 10 (0.10.0":                           intact + "the newer version again",
		"flotilla teststore 10 (\x1b[31m0.10.0)\n":                intact + "the newer version again",
		"flotilla teststore 10 (rm -rf the data)\n":               intact + "the newer version again",
		"flotilla teststore 10 (" + strings.Repeat("1", 99) + ")": intact + "the newer version again",
		"flotilla teststore 99999999999999999999 (4.0.0)\n":       "release 4.0.0 or a later one",
		"flotilla {format}\n":                                     intact + "the newer version again",
	} {
		fs := vfs.NewMem()
		if err := errors.Join(fs.MkdirAll("store", 0o755), WriteFile(fs, "store/FORMAT", []byte(text))); err != nil {
			t.Fatal(err)
		}
		_, err := ClaimDir(fs, "store", "teststore")
		var newer *FormatError
		if !errors.As(err, &newer) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\x1b") {
			t.Errorf("%q: %v\nwant ...%s", text, err, want)
		}
		if got := formatOf(t, fs); got != text {
			t.Errorf("the refused directory has %q, had %q", got, text)
		}
	}
}

// TestWhyALockFails checks that a directory of another user is not reported as "in use". Each case has the error of
// the lock, whether ClaimDir must return ErrInUse, and a part of its message.
func TestWhyALockFails(t *testing.T) {
	for _, test := range []struct {
		err   error
		inUse bool
		want  string
	}{
		{&os.PathError{Op: "open", Path: "store/LOCK", Err: syscall.EACCES}, false, "open store/LOCK: permission denied: run this as the user who owns"},
		{&os.PathError{Op: "open", Path: "store/LOCK", Err: syscall.EPERM}, false, "operation not permitted: run this as the user who owns"},
		{&os.PathError{Op: "open", Path: "store/LOCK", Err: syscall.EROFS}, false, "lock store: open store/LOCK: read-only file system"},
		{syscall.EAGAIN, true, "in use by a running node"},
		{syscall.EACCES, true, "in use by a running node"}, // fcntl returns this on some systems.
		{syscall.ENOLCK, false, "lock store: no locks available"},
	} {
		_, err := ClaimDir(lockFailingFS{vfs.NewMem(), test.err}, "store", "teststore")
		if errors.Is(err, ErrInUse) != test.inUse || !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("%#v: %v, want %q", test.err, err, test.want)
		}
	}
}

// lockFailingFS is a file system whose Lock always fails.
type lockFailingFS struct {
	vfs.FS
	err error
}

func (u lockFailingFS) Lock(string) (io.Closer, error) { return nil, u.err }

func TestForeignDirectories(t *testing.T) {
	for _, text := range []string{"", "other teststore 1\n", "flotilla otherstore 1\n", "flotilla teststore 0\n", "flotilla teststore -1\n"} {
		fs := vfs.NewMem()
		if err := errors.Join(fs.MkdirAll("store", 0o755), WriteFile(fs, "store/FORMAT", []byte(text))); err != nil {
			t.Fatal(err)
		}
		if _, err := ClaimDir(fs, "store", "teststore"); !errors.Is(err, ErrForeign) {
			t.Errorf("a FORMAT file with %q: got %v, want ErrForeign", text, err)
		}
	}
}
