package datadir

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/mounts"
)

// checkMounted returns an error if /etc/fstab names a volume for one of the stores that is not mounted. A node would take
// the empty mount point for a new disk, and get copies of its data on the disk below. A machine without both tables
// passes.
func checkMounted(fs vfs.FS, dir string) error {
	table := mounts.Parse(readText(fs, "/proc/self/mountinfo"))
	if len(table) == 0 {
		return nil
	}
	volumes, planned := table.Volumes(), mounts.Planned(readText(fs, "/etc/fstab"))
	for i, point := range planned {
		// A look at a mounted volume could wait for a file server that is down, and is not needed.
		if !slices.Contains(volumes, point) {
			planned[i] = resolve(point)
		}
	}
	for _, s := range stores() {
		path := resolve(filepath.Join(dir, s.dir))
		if wanted := mounts.Holder(planned, path); len(wanted) > len(mounts.Holder(volumes, path)) {
			return fmt.Errorf("data dir %s has no data, and /etc/fstab names a volume at %s that is not mounted. Nothing was changed: "+
				"mount it, or remove that line if it is outdated", dir, wanted)
		}
	}
	return nil
}

// readText returns the content of a file, or "" if it cannot be read.
func readText(fs vfs.FS, path string) string {
	file, err := fs.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()
	content, _ := io.ReadAll(file)
	return string(content)
}

// resolve returns the absolute form of a path, without symbolic links in the part that exists.
func resolve(path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(resolve(parent), filepath.Base(path))
	}
	return path
}
