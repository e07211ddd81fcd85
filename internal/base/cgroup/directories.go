package cgroup

import (
	"path"
	"slices"
	"strings"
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
// and mounts are the contents of /proc/self/cgroup and /proc/self/mountinfo.
func directories(groups, mounts, controller string) (dirs []directory) {
	for line := range strings.Lines(groups) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		isVersion1 := hasElement(controllers, controller)
		if !isVersion1 && controllers != "" {
			continue
		}
		m := findMount(mounts, group, controller, isVersion1)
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
func findMount(mounts, group, controller string, isVersion1 bool) mount {
	best, found := mount{root: "/", point: "/sys/fs/cgroup"}, false
	if isVersion1 {
		best.point = path.Join(best.point, controller)
	}
	for line := range strings.Lines(mounts) {
		before, after, _ := strings.Cut(line, " - ")
		place, kind := strings.Fields(before), strings.Fields(after)
		if len(place) < 5 || len(kind) < 3 {
			continue
		}
		matches := kind[0] == "cgroup2"
		if isVersion1 {
			matches = kind[0] == "cgroup" && hasElement(kind[2], controller)
		}
		m := mount{root: unescape(place[3]), point: unescape(place[4])}
		showsGroup := strings.HasPrefix(group+"/", strings.TrimSuffix(m.root, "/")+"/")
		if matches && showsGroup && (!found || len(m.root) <= len(best.root)) { // A later mount may hide an earlier one.
			best = m
			found = true
		}
	}
	return best
}

// unescape decodes a path in /proc/self/mountinfo.
func unescape(text string) string {
	if !strings.Contains(text, `\`) {
		return text
	}
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(text)
}

func hasElement(list, element string) bool { return slices.Contains(strings.Split(list, ","), element) }
