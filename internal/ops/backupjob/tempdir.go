package backupjob

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	tempPrefix = "flotilla-backup-"
	// tempLock is the file that a command keeps locked while it uses the directory.
	tempLock = "IN-USE"
)

// TempDir creates a private directory in parent, or in the system's temporary directory if parent is empty. It
// returns a path inside it that does not exist yet. It also removes the directories of killed commands, because they
// may be large.
func TempDir(parent string) (dir string, remove func(), err error) {
	parent = cmp.Or(parent, os.TempDir())
	removeAbandoned(parent)
	privateDir, err := os.MkdirTemp(parent, tempPrefix)
	if err != nil {
		return "", nil, err
	}
	lock, err := vfs.Default.Lock(filepath.Join(privateDir, tempLock))
	if err != nil {
		os.RemoveAll(privateDir)
		return "", nil, err
	}
	return filepath.Join(privateDir, "data"), func() {
		os.RemoveAll(privateDir)
		lock.Close()
	}, nil
}

func removeAbandoned(parent string) {
	entries, _ := os.ReadDir(parent) // MkdirTemp reports any problem with the directory.
	for _, e := range entries {
		dir := filepath.Join(parent, e.Name())
		lock := filepath.Join(dir, tempLock)
		// A command that has just started may not have locked its directory yet.
		info, err := os.Stat(lock)
		if !strings.HasPrefix(e.Name(), tempPrefix) || err != nil || time.Since(info.ModTime()) < time.Minute {
			continue
		}
		if held, err := vfs.Default.Lock(lock); err == nil {
			os.RemoveAll(dir)
			held.Close()
		}
	}
}
