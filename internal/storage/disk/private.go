package disk

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Permissions of files and directories with data. Only the owner has access.
const (
	privateDir        os.FileMode = 0o700
	privateFile       os.FileMode = 0o600
	groupAndOtherBits os.FileMode = 0o077
)

// Private wraps fs so that only the owner has access to new files and directories, including those
// that Pebble creates. It returns fs itself if that is not the operating system's file system.
func Private(fs vfs.FS) vfs.FS {
	if vfs.Root(fs) != vfs.Default {
		return fs
	}
	return privateFS{fs}
}

type privateFS struct{ vfs.FS }

func (p privateFS) Unwrap() vfs.FS { return p.FS }

func (p privateFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := p.FS.Create(name, category)
	return restrictToOwner(name, f, err)
}

func (p privateFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := p.FS.OpenReadWrite(name, category, options...)
	return restrictToOwner(name, f, err)
}

func (p privateFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := p.FS.ReuseForWrite(from, to, category)
	return restrictToOwner(to, f, err)
}

func (p privateFS) Lock(name string) (io.Closer, error) {
	lock, err := p.FS.Lock(name)
	return restrictToOwner(name, lock, err)
}

func (p privateFS) MkdirAll(dir string, _ os.FileMode) error { return p.FS.MkdirAll(dir, privateDir) }

// restrictToOwner removes the permissions of other users from a new file. It ignores errors, because
// Protect reports file systems without permissions.
func restrictToOwner[F any](name string, f F, err error) (F, error) {
	if err == nil {
		_ = os.Chmod(name, privateFile)
	}
	return f, err
}

// Protect creates dir if necessary, and makes sure that only the owner has access to dir and the
// stores in it. It returns an error if other users may still be able to read a store, because the
// file system has no permissions, or another user owns the files. The node can run nevertheless.
//
// Protect does not change the permissions of dir itself if others seem to use it too: if it has
// other directories besides the stores, or if it has the sticky bit, like /tmp.
func Protect(fs vfs.FS, dir string, stores ...string) error {
	if vfs.Root(fs) != vfs.Default {
		return nil
	}
	if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) {
		if err := MakeDir(vfs.Default, filepath.Dir(dir)); err != nil { // The parent directories get the usual permissions.
			return err
		}
		return MakeDir(Private(fs), dir)
	}
	var errs []error
	for _, store := range stores {
		errs = append(errs, protectTree(filepath.Join(dir, store)))
	}
	if !isShared(dir, stores) {
		_ = os.Chmod(dir, privateDir) // The data is inside the stores, so an error here does not matter.
	}
	return errors.Join(errs...)
}

// isShared reports whether anything but the node seems to use a directory.
func isShared(dir string, stores []string) bool {
	info, err := os.Stat(dir)
	if err != nil || info.Mode()&os.ModeSticky != 0 {
		return true
	}
	entries, err := os.ReadDir(dir)
	return err != nil || slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		return e.IsDir() && e.Name() != lostAndFound && !slices.Contains(stores, e.Name())
	})
}

// protectTree removes the permissions of other users from a store. It changes the store's directory
// last, so that the next start continues after a crash.
func protectTree(dir string) error {
	info, err := os.Stat(dir)
	isProtected := err == nil && info.Mode()&groupAndOtherBits == 0
	if errors.Is(err, os.ErrNotExist) || isProtected {
		return nil
	}
	if err != nil {
		return err
	}
	err = filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.Type().IsRegular():
			return os.Chmod(path, privateFile)
		case e.IsDir() && path != dir:
			return os.Chmod(path, privateDir)
		}
		return nil
	})
	err = errors.Join(err, os.Chmod(dir, privateDir))
	if err != nil {
		return fmt.Errorf("other users may be able to read %s: %w", dir, err)
	}
	info, err = os.Stat(dir)
	if err == nil && info.Mode()&groupAndOtherBits != 0 {
		return fmt.Errorf("other users can read %s: its file system does not support permissions", dir)
	}
	return err
}
