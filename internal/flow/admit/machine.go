package admit

import (
	"math"
	"runtime/debug"

	"github.com/flotilla-kv/flotilla/internal/flow/cgroup"
)

// machineBytesAssumed is the memory that is assumed if the system does not report it.
const machineBytesAssumed = 4 << 30

// NewBudget returns the budget of this process. If configuredBytes is zero, the budget is the limit of the container,
// or else half of the machine's memory. It is never more than the process can have.
func NewBudget(configuredBytes int64, limits cgroup.Limits, nodes int) Budget {
	b := budgetWithin(configuredBytes, limits, machineBytes())
	b.Nodes = nodes
	if limit := debug.SetMemoryLimit(-1); limit < int64(b.RuntimeLimit()) {
		// GOMEMLIMIT is lower than the budget needs. Size the caches for the budget of which it would be 75%.
		b.cacheBasis = int(limit) / 3 * 4
	}
	return b
}

// Follow returns the budget after the limits have changed. It ignores a change below 1 %, as of a machine with a
// memory balloon. It does not follow a limit below BytesMin, which some tools set for a moment to reclaim memory.
func (b Budget) Follow(configuredBytes int64, limits cgroup.Limits) Budget {
	next := budgetWithin(configuredBytes, limits, machineBytes())
	next.Bytes = max(next.Bytes, min(b.Bytes, BytesMin))
	isClose := func(x, y int) bool { return max(x, y)-min(x, y) < x/100 }
	if !isClose(b.Bytes, next.Bytes) || !isClose(b.peak(), next.peak()) {
		b.Bytes = next.Bytes
		b.Peak = next.peak()
	}
	return b
}

// budgetWithin returns the budget for the given limits on a machine whose kernel reports systemBytes.
func budgetWithin(configuredBytes int64, limits cgroup.Limits, systemBytes int64) Budget {
	containerBytes := limits.MemoryBytes
	isLXC := limits.MachineBytes > 0 && limits.MachineBytes < systemBytes-systemBytes/100
	if isLXC && (containerBytes == 0 || limits.MachineBytes < containerBytes) {
		containerBytes = limits.MachineBytes
	}
	b := chooseBudget(configuredBytes, containerBytes, systemBytes)
	if shared := limits.SharedMemoryBytes; shared > 0 && shared < int64(b.Peak) {
		// A shared limit lowers the budget, but is not this node's to use up.
		b.Bytes = min(b.Bytes, int(shared))
		b.Peak = int(shared)
	}
	return b
}

// chooseBudget implements NewBudget for the given sizes. Zero means that there is no limit,
// or that it is unknown.
func chooseBudget(configuredBytes, containerBytes, systemBytes int64) Budget {
	if systemBytes == 0 {
		systemBytes = max(machineBytesAssumed, configuredBytes, containerBytes)
	}
	systemBytes = min(systemBytes, math.MaxInt)
	available, bytes := systemBytes, systemBytes/2
	if containerBytes > 0 && containerBytes <= systemBytes {
		available = containerBytes
		bytes = containerBytes
	}
	if configuredBytes > 0 {
		bytes = min(configuredBytes, available)
		available = bytes
	}
	return Budget{Bytes: int(bytes), Peak: int(available)}
}
