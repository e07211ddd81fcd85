package runcmd

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/headroom"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/cgroup"
	"github.com/flotilla-kv/flotilla/node"
)

// diskProcs is added to a server's GOMAXPROCS, because a thread that blocks in fdatasync keeps its P (a slot for
// running goroutines) until the runtime takes it back. The log and the store each sync from at most one thread at a
// time.
const diskProcs = 2

// runtimeTuner adapts the Go runtime to the limits of the process. Settings in the environment take precedence.
type runtimeTuner struct {
	// memory is the value of --memory.
	memory int64
	budget admit.Budget
	// runtimeLimit is the budget's RuntimeLimit, for other goroutines.
	runtimeLimit atomic.Int64
	// cores is the number of cores that the process may use, and millicores is the container's limit, or zero.
	cores, millicores atomic.Int64
}

// tuneRuntime tunes the Go runtime for a server that constantly syncs its disk. It follows the limits of the process
// until ctx ends.
func tuneRuntime(ctx context.Context, memory int64) *runtimeTuner {
	machine := os.DirFS("/")
	limits, _ := cgroup.Read(machine) // The node reports the error.
	t := &runtimeTuner{memory: memory, budget: admit.NewBudget(memory, limits, 1 /* nodes */)}
	t.apply(limits)
	go cgroup.Follow(ctx, machine, limits, t.apply)
	if os.Getenv("GOGC") == "" {
		go headroom.New(t.runtimeLimit.Load).Run(ctx)
	}
	return t
}

func (t *runtimeTuner) apply(limits cgroup.Limits) {
	choosesProcs := os.Getenv("GOMAXPROCS") == ""
	if choosesProcs {
		runtime.SetDefaultGOMAXPROCS() // The runtime no longer follows the limits itself once the value has been set.
	}
	cores := min(runtime.GOMAXPROCS(0), cmp.Or(limits.Cores, runtime.NumCPU()))
	if choosesProcs {
		runtime.GOMAXPROCS(cores + diskProcs)
	}
	t.cores.Store(int64(cores))
	t.millicores.Store(int64(limits.Millicores))
	t.budget = t.budget.Follow(t.memory, limits)
	t.runtimeLimit.Store(int64(t.budget.RuntimeLimit()))
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(t.runtimeLimit.Load())
	}
}

// describeCPU sets the options that say how much CPU time the node has. Millicores must hold the value of --cores.
func (t *runtimeTuner) describeCPU(o *node.Options) {
	o.CPU = t.cpuWithin(o.Millicores)
	o.Cores, o.Millicores = o.CPU()
}

// cpuWithin returns a function for node.Options.CPU. configured is the value of --cores, or zero.
func (t *runtimeTuner) cpuWithin(configured int) func() (cores, millicores int) {
	return func() (cores, millicores int) {
		limit := cmp.Or(int(t.millicores.Load()), configured)
		return int(t.cores.Load()), min(cmp.Or(configured, limit), limit)
	}
}

// parseCores returns the value of --cores in thousandths of a core. For an empty text it returns 0.
func parseCores(text string) (int, error) {
	if text == "" {
		return 0, nil
	}
	number, isMillicores := strings.CutSuffix(text, "m")
	n, err := strconv.ParseFloat(number, 64)
	if !isMillicores {
		n *= 1000
	}
	if valid := err == nil && n >= 1 && n <= math.MaxInt32; !valid {
		return 0, cli.Usagef("--cores %q: want a positive number such as 4, 0.5 or 500m", text)
	}
	return int(math.Round(n)), nil
}

// memoryFlag is the value of --memory.
type memoryFlag struct {
	// bytes is zero for the default.
	bytes *int64
	// text is the value as it was given.
	text string
}

func addMemoryFlag(flags *pflag.FlagSet, bytes *int64) {
	flags.Var(&memoryFlag{bytes: bytes}, "memory", "stay within this `SIZE` of memory, such as 2GiB, at least 128MiB (default: the container's limit, or half of the machine)")
}

// Set implements pflag.Value.
func (m *memoryFlag) Set(text string) error {
	bytes, err := bytesize.Parse(text)
	isTooSmall := bytes != 0 && bytes < admit.BytesMin
	if err != nil || isTooSmall {
		return fmt.Errorf("want %s", cli.WantedValue(m.Type()))
	}
	*m.bytes = bytes
	m.text = text
	return nil
}

func (m *memoryFlag) String() string { return strconv.FormatInt(*m.bytes, 10) }

// Type implements pflag.Value.
func (*memoryFlag) Type() string { return "size" }
