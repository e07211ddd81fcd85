package cgroup

import (
	"path"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/mounts"
)

// directory is the directory of a cgroup, relative to the root of the file system.
type directory struct {
	path       string
	isVersion1 bool
	// isOwn is true if the cgroup may be that of the process, and false if it is certainly an ancestor.
	isOwn bool
}

// mount says that the cgroup named root appears at the directory point.
type mount struct{ root, point string }

// directories returns the directories of the process's cgroup and of its visible ancestors, for one controller. groups
// and mountinfo are the contents of /proc/self/cgroup and /proc/self/mountinfo.
func directories(groups, mountinfo, controller string) (dirs []directory) {
	for line := range strings.Lines(groups) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		isVersion1 := hasElement(controllers, controller)
		if !isVersion1 && controllers != "" {
			continue
		}
		m := findMount(mountinfo, group, controller, isVersion1)
		group = path.Clean("/" + strings.TrimPrefix(group, m.root))
		// If the mount is unknown, a container's own cgroup may appear as the root, whatever its name is.
		for isOwn := true; ; isOwn = false {
			dirs = append(dirs, directory{path.Join(".", m.point, group), isVersion1, isOwn || group == "/"})
			if group == "/" {
				break
			}
			group = path.Dir(group)
		}
	}
	return dirs
}

// findMount returns the mount that shows the most ancestors of a cgroup, or else the usual place.
func findMount(mountinfo, group, controller string, isVersion1 bool) mount {
	best, found := mount{root: "/", point: "/sys/fs/cgroup"}, false
	if isVersion1 {
		best.point = path.Join(best.point, controller)
	}
	for _, candidate := range mounts.Parse(mountinfo) {
		matches := candidate.Type == "cgroup2"
		if isVersion1 {
			matches = candidate.Type == "cgroup" && hasElement(candidate.Options, controller)
		}
		m := mount{root: candidate.Root, point: candidate.Point}
		showsGroup := strings.HasPrefix(group+"/", strings.TrimSuffix(m.root, "/")+"/")
		if matches && showsGroup && (!found || len(m.root) <= len(best.root)) { // A later mount may hide an earlier one.
			best = m
			found = true
		}
	}
	return best
}

func hasElement(list, element string) bool { return slices.Contains(strings.Split(list, ","), element) }
