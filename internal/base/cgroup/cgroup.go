package cgroup

import (
	"io/fs"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
)

// MemoryBytes returns the memory limit in bytes.
func MemoryBytes(root fs.FS) int64 {
	return lowestLimit(root, "memory", func(dir string) int64 {
		n := readNumbers(root, dir, "memory.max", "memory.limit_in_bytes")
		if len(n) != 1 || n[0] >= 1<<60 { // Version 1 has a huge number for "none".
			return 0
		}
		return n[0]
	})
}

// Millicores returns the limit of CPU time in thousandths of a core. GOMAXPROCS is no substitute, because Go rounds it
// up to whole cores, and to at least 2.
func Millicores(root fs.FS) int {
	return int(lowestLimit(root, "cpu", func(dir string) int64 {
		n := readNumbers(root, dir, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")
		if len(n) != 2 {
			return 0
		}
		return min(1000*n[0]/n[1], math.MaxInt32)
	}))
}

// lowestLimit returns the lowest positive limit of the process's cgroup and of its ancestors. A container may see only
// its own cgroup, which then appears as the root.
func lowestLimit(root fs.FS, controller string, readLimit func(dir string) int64) (limit int64) {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // Only Linux has it.
	for line := range strings.Lines(string(groups)) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		mount := "sys/fs/cgroup"
		if slices.Contains(strings.Split(controllers, ","), controller) { // version 1
			mount = path.Join(mount, controller)
		} else if controllers != "" {
			continue
		}
		for group = path.Clean("/" + group); ; group = path.Dir(group) {
			if n := readLimit(path.Join(mount, group)); n > 0 && (limit == 0 || n < limit) {
				limit = n
			}
			if group == "/" {
				break
			}
		}
	}
	return limit
}

// readNumbers returns the positive numbers in those of the files that exist.
func readNumbers(root fs.FS, dir string, files ...string) (numbers []int64) {
	for _, file := range files {
		text, _ := fs.ReadFile(root, path.Join(dir, file))
		for field := range strings.FieldsSeq(string(text)) {
			if n, err := strconv.ParseInt(field, 10, 64); err == nil && n > 0 {
				numbers = append(numbers, n)
			}
		}
	}
	return numbers
}
