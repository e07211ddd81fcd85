package main

import (
	"io/fs"
	"os"
	"path"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
)

// diskProcs is added to a server's GOMAXPROCS. A thread in fdatasync keeps its P until the
// runtime takes it back, and the log and the store each sync from one thread at a time.
const diskProcs = 2

// gcPercent is the GOGC of a server. Most of its memory holds tables and blocks without
// pointers, which cost the collector nothing. With half of Go's default a server takes a
// third less memory and is as fast.
const gcPercent = 50

// memoryPercent is the GOMEMLIMIT of a server, as a part of the limit of its container. Near it garbage is collected
// sooner, so the kernel does not kill a node for memory that it no longer uses.
const memoryPercent = 75

// isServer reports whether a command line runs nodes.
func isServer(args []string) bool {
	c, _, err := newRootCommand().Find(args)
	return err == nil && (c.Name() == "start" || c.Name() == "dev")
}

// tuneRuntime tunes Go's runtime for a server that syncs its disk all the time. Settings in
// the environment win. It returns how many cores the process may use.
func tuneRuntime() (cores int) {
	cores = min(runtime.GOMAXPROCS(0), runtime.NumCPU())
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + diskProcs)
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	if limit := memoryLimit(os.DirFS("/")); limit > 0 && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limit / 100 * memoryPercent)
	}
	return cores
}

// memoryLimit returns the lowest limit of the process's cgroup and those above it in bytes, 0 if there is none.
func memoryLimit(root fs.FS) (limit int64) {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // only Linux has it
	for line := range strings.Lines(string(groups)) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		mount, file := "sys/fs/cgroup", "memory.max"
		if slices.Contains(strings.Split(controllers, ","), "memory") { // cgroups of version 1
			mount, file = "sys/fs/cgroup/memory", "memory.limit_in_bytes"
		} else if controllers != "" {
			continue
		}
		for group = path.Clean("/" + group); ; group = path.Dir(group) {
			text, _ := fs.ReadFile(root, path.Join(mount, group, file)) // a container may see only its own, at the top
			n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
			if err == nil && n < 1<<60 && (limit == 0 || n < limit) { // version 1 has a huge number for "none"
				limit = n
			}
			if group == "/" {
				break
			}
		}
	}
	return limit
}
