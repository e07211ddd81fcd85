package admit

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
)

// machineBytesAssumed stands for the memory of a machine that does not tell it.
const machineBytesAssumed = 4 << 30

// NewBudget returns the budget of this process. If wanted is zero, that is the limit of the container, or else half of
// the machine. It is never more than the process can have.
func NewBudget(wanted int64, nodes int) Budget {
	b := chooseBudget(wanted, cgroupLimit(os.DirFS("/")), machineBytes())
	b.Nodes = nodes
	if limit := debug.SetMemoryLimit(-1); limit < int64(b.RuntimeLimit()) {
		b.shared = int(limit) / 3 * 4
	}
	return b
}

// chooseBudget is NewBudget for the given sizes. Zero means that there is no limit, or that it is unknown.
func chooseBudget(wanted, container, machine int64) Budget {
	if machine == 0 {
		machine = max(machineBytesAssumed, wanted, container)
	}
	machine = min(machine, math.MaxInt)
	available, bytes := machine, machine/2
	if container > 0 && container <= machine {
		available, bytes = container, container
	}
	if wanted > 0 {
		bytes = min(wanted, available)
		available = bytes
	}
	return Budget{Bytes: int(bytes), Peak: int(available)}
}

// cgroupLimit returns the lowest limit of the process's cgroup and those above it in bytes, 0 if there is none.
func cgroupLimit(root fs.FS) (limit int64) {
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
