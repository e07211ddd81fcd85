//go:build unix

package privatedir

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// Check returns an error unless path is a private directory.
func Check(path string) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	switch {
	case !info.IsDir():
		return fmt.Errorf("%s is not a directory", path)
	case !ok || int(stat.Uid) != os.Geteuid():
		return fmt.Errorf("%s belongs to another user", path)
	case info.Mode().Perm()&0o077 != 0:
		return fmt.Errorf("%s is open to other users", path)
	}
	return nil
}

// Lock locks a private directory until the result is closed or the process ends. It does not wait. If the directory is
// locked already, the error matches syscall.EWOULDBLOCK.
func Lock(path string) (*os.File, error) {
	if err := Check(path); err != nil {
		return nil, err
	}
	return LockAny(path)
}

// LockAny is like Lock, but the directory need not be private.
func LockAny(path string) (*os.File, error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), dir.Close())
	}
	return dir, nil
}
