package datadir

import (
	"fmt"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/mounts"
)

// checkMounted returns an error if /etc/fstab names a volume for one of the stores that is not mounted. A node would take
// the empty mount point for a new disk, and get copies of its data on the disk below.
func checkMounted(fs vfs.FS, dir string) error {
	var dirs []string
	for _, s := range stores() {
		dirs = append(dirs, filepath.Join(dir, s.dir))
	}
	readFile := func(path string) ([]byte, error) {
		file, err := fs.Open(path)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		return io.ReadAll(file)
	}
	if point := mounts.Missing(readFile, dirs...); point != "" {
		return fmt.Errorf("data dir %s has no data, and /etc/fstab names a volume at %s that is not mounted. Nothing was changed: "+
			"mount it, or remove that line if it is outdated", dir, point)
	}
	return nil
}
