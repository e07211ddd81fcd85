package disk

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

var (
	// ErrInUse means that this or another process has the directory open.
	ErrInUse = errors.New("in use by a running node: stop that node first")
	// ErrForeign means that the FORMAT file names another kind of data, or that a name which the program uses is taken.
	ErrForeign = errors.New("the directory holds something else")
)

// Claim is the exclusive right to use a directory. It ends with Close. It is safe for concurrent
// use.
type Claim struct {
	fs        vfs.FS
	dir, kind string

	// mu guards the fields below. It is held while the FORMAT file is written, so that Close
	// waits for the write.
	mu sync.Mutex
	// lock is nil after Close.
	lock io.Closer
	// level is the feature level in the FORMAT file.
	level uint32
}

// ClaimDir creates dir if necessary, locks it, and checks its FORMAT file. A new directory gets
// a FORMAT file with the lowest feature level.
func ClaimDir(fs vfs.FS, dir, kind string) (*Claim, error) {
	if err := MakeDir(fs, dir); err != nil {
		return nil, err
	}
	if err := checkNamesAreFree(fs, dir, kind); err != nil {
		return nil, err
	}
	lock, err := fs.Lock(fs.PathJoin(dir, lockFile))
	if err != nil {
		return nil, lockError(dir, err)
	}
	level, err := readFormat(fs, dir, kind)
	if errors.Is(err, os.ErrNotExist) {
		level = protocol.Lowest
		err = writeFormat(fs, dir, kind, level)
	}
	if err == nil {
		// An earlier process may have replaced a file and then failed to sync the directory.
		err = SyncDir(fs, dir)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return &Claim{fs: fs, dir: dir, kind: kind, lock: lock, level: level}, nil
}

// checkNamesAreFree refuses a directory that is not a store, but has a name that the store would overwrite or delete.
func checkNamesAreFree(fs vfs.FS, dir, kind string) error {
	if _, err := fs.Stat(fs.PathJoin(dir, formatFile)); !errors.Is(err, os.ErrNotExist) {
		return nil // The content of the file decides.
	}
	contents, err := ReadContents(fs, dir, kind)
	if err != nil {
		return err
	}
	if len(contents.Data) > 0 && !IsEmptyFile(fs, fs.PathJoin(dir, lockFile)) {
		return fmt.Errorf("%s: %w: it has no FORMAT file, and the name %s is taken", dir, ErrForeign, contents.Data[0])
	}
	return nil
}

// Level returns the feature level that the directory is prepared for.
func (c *Claim) Level() uint32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.level
}

// Prepare durably prepares the directory for a feature level. It does nothing if it is prepared for
// this level or a higher one. After an error it is unknown whether older builds can open the
// directory.
func (c *Claim) Prepare(level uint32) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if level <= c.level {
		return nil
	}
	if level > protocol.Highest {
		return &protocol.TooOldError{Needed: level, Highest: protocol.Highest}
	}
	if c.lock == nil {
		return fmt.Errorf("%s: %w", c.dir, os.ErrClosed)
	}
	if err := writeFormat(c.fs, c.dir, c.kind, level); err != nil {
		return err
	}
	c.level = level
	return nil
}

// CheckFormat returns an error unless the FORMAT file still names the directory's kind and level.
func (c *Claim) CheckFormat() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	level, err := readFormat(c.fs, c.dir, c.kind)
	if level == c.level || IsOSRefusal(err) {
		return err
	}
	return fmt.Errorf("it no longer says %q", formatText(c.kind, c.level))
}

// RewriteFormat durably writes the FORMAT file again.
func (c *Claim) RewriteFormat() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lock == nil {
		return fmt.Errorf("%s: %w", c.dir, os.ErrClosed)
	}
	return writeFormat(c.fs, c.dir, c.kind, c.level)
}

// Close unlocks the directory.
func (c *Claim) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	lock := c.lock
	c.lock = nil
	return lock.Close()
}

// lockError explains why a directory could not be locked. If another process holds the
// lock, fcntl fails with EAGAIN or EACCES. If this process may not open the lock file, the
// error is EACCES too, but wrapped in a *os.PathError.
func lockError(dir string, err error) error {
	if errors.Is(err, os.ErrPermission) && errors.As(err, new(*os.PathError)) {
		return fmt.Errorf("lock %s: %w: run this as the user who owns the data directory", dir, err)
	}
	// A second lock by the same process fails with an error that only its text identifies.
	if errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES) || strings.Contains(err.Error(), "held by current process") {
		return fmt.Errorf("%s is %w", dir, ErrInUse)
	}
	return fmt.Errorf("lock %s: %w", dir, err)
}

// WriteFile durably replaces a file in one step: after a crash there is either the old file or the
// new one.
func WriteFile(fs vfs.FS, name string, bytes []byte) error {
	temp := name + TempSuffix
	f, err := fs.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create %s: %w", temp, err)
	}
	_, err = f.Write(bytes)
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err != nil {
		return fmt.Errorf("write %s: %w", temp, err)
	}
	if err := fs.Rename(temp, name); err != nil {
		return fmt.Errorf("rename %s: %w", temp, err)
	}
	return SyncDir(fs, fs.PathDir(name))
}

// MakeDir durably creates dir and its parents. It does not change those that exist.
func MakeDir(fs vfs.FS, dir string) error {
	parent := fs.PathDir(dir)
	if _, err := fs.Stat(dir); err == nil {
		// An earlier process may have created it and then failed to sync its name. Only an
		// I/O error matters here, because the parent may belong to another user.
		if err := SyncDir(fs, parent); errors.Is(err, syscall.EIO) {
			return err
		}
		return nil
	}
	if parent != dir && parent != "." {
		if err := MakeDir(fs, parent); err != nil {
			return err
		}
	}
	if err := fs.MkdirAll(dir, 0o755); err != nil {
		return err // The error already names the directory.
	}
	return SyncDir(fs, parent)
}

// SyncDir makes the names in dir durable.
func SyncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("open %s: %w", dir, err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return nil
}
