package admit

import (
	"math"
	"os"
	"runtime/debug"

	"github.com/flotilla-kv/flotilla/internal/base/cgroup"
)

// machineBytesAssumed is the memory that is assumed if the system does not report it.
const machineBytesAssumed = 4 << 30

// NewBudget returns the budget of this process. If configuredBytes is zero, the budget is the limit of the container,
// or else half of the machine's memory. It is never more than the process can have.
func NewBudget(configuredBytes int64, nodes int) Budget {
	b := chooseBudget(configuredBytes, cgroup.MemoryBytes(os.DirFS("/")), machineBytes())
	b.Nodes = nodes
	if limit := debug.SetMemoryLimit(-1); limit < int64(b.RuntimeLimit()) {
		// GOMEMLIMIT is lower than the budget needs. Size the caches for the budget of which it would be 75%.
		b.cacheBasis = int(limit) / 3 * 4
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
