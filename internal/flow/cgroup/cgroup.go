package cgroup

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"path"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Limits are the resources of a process. Zero means that there is no limit, or that it is unknown.
type Limits struct {
	// MemoryBytes is the memory above which the kernel kills the process.
	MemoryBytes int64
	// SharedMemoryBytes is a limit on memory that other programs may need too. The limit of a hidden ancestor may be
	// that of all pods on a machine, and Kubernetes can set memory.high of each container to most of the machine.
	SharedMemoryBytes int64
	// MachineBytes is the size of the machine's memory according to /proc/meminfo. LXC shows the limit of the container
	// there, even if the cgroup that sets it is hidden.
	MachineBytes int64
	// Millicores is the limit of CPU time in thousandths of a core. GOMAXPROCS is no substitute, because Go rounds it
	// up to whole cores, and to at least 2.
	Millicores int
	// Cores is the number of cores that are online and that the process may use. LXC can show a limit of CPU time as
	// fewer cores.
	Cores int
}

// Read returns the present limits. After an error they may lack some, for example if the process has no file
// descriptors left.
func Read(root fs.FS) (Limits, error) {
	r := &reader{root: root}
	l := Limits{
		MachineBytes: number(field(r.text("proc/meminfo"), "MemTotal:")) << 10,
		Cores: int(lowest(
			countCores(field(r.text("proc/self/status"), "Cpus_allowed_list:")),
			countCores(r.text("sys/devices/system/cpu/online")))),
	}
	groups, mounts := r.text("proc/self/cgroup"), r.text("proc/self/mountinfo")
	for _, dir := range directories(groups, mounts, "memory") {
		own, shared := r.memoryBytes(dir)
		l.MemoryBytes = lowest(l.MemoryBytes, own)
		l.SharedMemoryBytes = lowest(l.SharedMemoryBytes, shared)
	}
	for _, dir := range directories(groups, mounts, "cpu") {
		l.Millicores = int(lowest(int64(l.Millicores), r.millicores(dir)))
	}
	return l, r.err
}

// FollowPause is the time between two looks at the limits.
const FollowPause = 2 * time.Second

// Follow calls the function apply after each change of the limits, until ctx ends. known is what the caller has read.
func Follow(ctx context.Context, root fs.FS, known Limits, apply func(Limits)) {
	ticker := time.NewTicker(FollowPause)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if limits, err := Read(root); err == nil && limits != known {
			known = limits
			apply(limits)
		}
	}
}

// reader reads files, and remembers an error that may not recur.
type reader struct {
	root fs.FS
	err  error
}

// text returns the content of a file without surrounding space, or "" if it cannot be read.
func (r *reader) text(dirAndName ...string) string {
	text, err := fs.ReadFile(r.root, path.Join(dirAndName...))
	isAbsent := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR)
	if err != nil && !isAbsent {
		r.err = err
	}
	return strings.TrimSpace(string(text))
}

// memoryBytes returns what a cgroup contributes to Limits.MemoryBytes and to Limits.SharedMemoryBytes.
func (r *reader) memoryBytes(dir directory) (own, shared int64) {
	if !dir.isVersion1 {
		return number(r.text(dir.path, "memory.max")), number(r.text(dir.path, "memory.high"))
	}
	if dir.isOwn { // This value includes the ancestors that a container cannot see.
		shared = number(field(r.text(dir.path, "memory.stat"), "hierarchical_memory_limit"))
	}
	return number(r.text(dir.path, "memory.limit_in_bytes")), shared
}

func (r *reader) millicores(dir directory) int64 {
	var quota, period string
	if dir.isVersion1 {
		quota, period = r.text(dir.path, "cpu.cfs_quota_us"), r.text(dir.path, "cpu.cfs_period_us")
	} else {
		quota, period, _ = strings.Cut(r.text(dir.path, "cpu.max"), " ")
	}
	if number(period) == 0 {
		return 0
	}
	return int64(min(1000*float64(number(quota))/float64(number(period)), math.MaxInt32))
}

// number parses a limit. It returns zero for "max", for -1, and for the huge number with which version 1 says "none".
func number(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 0 || n >= 1<<52 {
		return 0
	}
	return n
}

// lowest returns the lower of two limits.
func lowest(a, b int64) int64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// field returns the word after the name at the start of a line.
func field(text, name string) string {
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) >= 2 && words[0] == name {
			return words[1]
		}
	}
	return ""
}

// countCores counts the cores in a list such as "0-3,8".
func countCores(list string) (cores int64) {
	if list == "" {
		return 0
	}
	for part := range strings.SplitSeq(list, ",") {
		first, last, _ := strings.Cut(part, "-")
		cores += max(number(last)-number(first), 0) + 1
	}
	return min(cores, math.MaxInt32)
}
