package mounts

import (
	"path"
	"slices"
	"strings"
)

// Mount says that the directory Root of a file system appears at the directory Point.
type Mount struct {
	Root, Point string
	// Type is that of the file system, and Options are its options, separated by commas.
	Type, Options string

	id, parentID, device string
}

// Table lists mounts in the order in which they were made.
type Table []Mount

// Parse parses /proc/self/mountinfo.
func Parse(mountinfo string) (t Table) {
	for line := range strings.Lines(mountinfo) {
		before, after, _ := strings.Cut(line, " - ")
		place, kind := strings.Fields(before), strings.Fields(after)
		if len(place) >= 5 && len(kind) >= 3 {
			t = append(t, Mount{
				id: place[0], parentID: place[1], device: place[2],
				Root: unescape(place[3]), Point: unescape(place[4]), Type: kind[0], Options: kind[2],
			})
		}
	}
	return t
}

// Volumes returns the directories at which other data appears. It leaves out a directory that is only mounted onto
// itself, which is how systemd keeps it writable for a service.
func (t Table) Volumes() (points []string) {
	for _, m := range t {
		showsSameData := func(parent Mount) bool {
			isParent := parent.id == m.parentID && parent.device == m.device
			return isParent && m.Root == path.Join(parent.Root, strings.TrimPrefix(m.Point, parent.Point))
		}
		if !slices.ContainsFunc(t, showsSameData) {
			points = append(points, m.Point)
		}
	}
	return points
}

// Planned returns the mount points in /etc/fstab.
func Planned(fstab string) (points []string) {
	for line := range strings.Lines(fstab) {
		fields := strings.Fields(line)
		if len(fields) >= 2 && !strings.HasPrefix(fields[0], "#") && path.IsAbs(fields[1]) {
			points = append(points, path.Clean(unescape(fields[1])))
		}
	}
	return points
}

// Holder returns the deepest of the points that is dir or lies above it, or else "/". All paths must be clean.
func Holder(points []string, dir string) string {
	for dir != path.Dir(dir) && !slices.Contains(points, dir) {
		dir = path.Dir(dir)
	}
	return dir
}

func unescape(text string) string {
	if !strings.Contains(text, `\`) {
		return text
	}
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(text)
}
