package mounts

import (
	"path/filepath"
	"slices"
)

// Missing returns the mount point of a volume that /etc/fstab names for one of the directories, and that is not mounted.
// Otherwise it returns "", also on a machine without both tables. The directories need not exist.
func Missing(readFile func(path string) ([]byte, error), dirs ...string) (point string) {
	mountinfo, _ := readFile("/proc/self/mountinfo")
	table := Parse(string(mountinfo))
	if len(table) == 0 {
		return ""
	}
	fstab, _ := readFile("/etc/fstab")
	mounted, wanted := table.Volumes(), Planned(string(fstab))
	for i, point := range wanted {
		// A look at a mounted volume could wait for a file server that is down, and is not needed.
		if !slices.Contains(mounted, point) {
			wanted[i] = resolve(point)
		}
	}
	for _, dir := range dirs {
		dir = resolve(dir)
		if point := Holder(wanted, dir); len(point) > len(Holder(mounted, dir)) {
			return point
		}
	}
	return ""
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
