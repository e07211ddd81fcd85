package admit

import (
	"math"
	"os"
	"runtime/debug"

	"github.com/flotilla-kv/flotilla/internal/base/cgroup"
)

// machineBytesAssumed is the memory that is assumed if the system does not report it.
const machineBytesAssumed = 4 << 30

// NewBudget returns the budget of this process. If wanted is zero, that is the limit of the container, or else half of
// the machine. It is never more than the process can have.
func NewBudget(wanted int64, nodes int) Budget {
	b := chooseBudget(wanted, cgroup.MemoryBytes(os.DirFS("/")), machineBytes())
	b.Nodes = nodes
	if limit := debug.SetMemoryLimit(-1); limit < int64(b.RuntimeLimit()) {
		b.shared = int(limit) / 3 * 4
	}
	return b
}

// chooseBudget implements NewBudget for the given sizes. Zero means that there is no limit,
// or that it is unknown.
func chooseBudget(wanted, container, machine int64) Budget {
	if machine == 0 {
		machine = max(machineBytesAssumed, wanted, container)
	}
	machine = min(machine, math.MaxInt)
	available, bytes := machine, machine/2
	if container > 0 && container <= machine {
		available = container
		bytes = container
	}
	if wanted > 0 {
		bytes = min(wanted, available)
		available = bytes
	}
	return Budget{Bytes: int(bytes), Peak: int(available)}
}
