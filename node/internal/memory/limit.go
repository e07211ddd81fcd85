package memory

import (
	"context"
	"io/fs"
	"log/slog"
	"os"
	"runtime/debug"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/cgroup"
)

// Limit derives the node's memory budget from --memory and the cgroup limit, and updates it when that limit changes.
type Limit struct {
	// machine is the file system with /proc and /sys.
	machine fs.FS
	// isFollowed is false for a node on a simulated network, which has nothing to do with the real machine.
	isFollowed bool
	configured int64
	logger     *slog.Logger

	atStart cgroup.Limits
}

// Options configures a Limit.
type Options struct {
	// Configured is the memory that the operator has set, in bytes, or 0.
	Configured int64
	// Machine replaces the file system with /proc and /sys, in tests. It may be nil.
	Machine fs.FS
	// IsSimulated is true for a node on a simulated network.
	IsSimulated bool
	Logger      *slog.Logger
}

// NewLimit reads the limits of the container.
func NewLimit(o Options) *Limit {
	m := &Limit{machine: o.Machine, isFollowed: o.Machine != nil || !o.IsSimulated, configured: o.Configured, logger: o.Logger}
	if m.machine == nil {
		m.machine = os.DirFS("/")
	}
	var err error
	if m.atStart, err = cgroup.Read(m.machine); err != nil {
		m.logger.Warn("cannot read the limits of the container", "error", err)
	}
	return m
}

// FirstBudget returns the budget with which the node starts, and logs what is wrong with it. sharedBy is the number of
// nodes in the process.
func (m *Limit) FirstBudget(sharedBy int) admit.Budget {
	budget := admit.NewBudget(m.configured, m.atStart, sharedBy)
	m.warn(budget)
	return budget
}

// warn says what is wrong with a budget.
func (m *Limit) warn(b admit.Budget) {
	if int64(b.Bytes) < m.configured {
		m.logger.Warn("--memory is more than the container or the machine has, so the node uses less",
			"wanted", bytesize.Text(m.configured), "memory", bytesize.Text(b.Bytes))
	}
	if b.Bytes < admit.BytesTested {
		m.logger.Warn("the node has little memory, and may exceed it under load",
			"memory", bytesize.Text(b.Bytes), "advised_min", bytesize.Text(admit.BytesTested))
	}
}

// Follow changes the gate's budget with the limit, until ctx ends. It calls the function announce after each change.
func (m *Limit) Follow(ctx context.Context, gate *admit.Gate, announce func() error) {
	if !m.isFollowed {
		return
	}
	first := gate.Budget()
	cgroup.Follow(ctx, m.machine, m.atStart, func(limits cgroup.Limits) {
		before := gate.Budget()
		after := before.Follow(m.configured, limits)
		if after == before {
			return
		}
		gate.SetBudget(after)
		m.logger.Info("the limit of memory has changed", "before", bytesize.Text(before.Bytes), "memory", bytesize.Text(after.Bytes))
		m.warn(after)
		if after.Bytes < first.Bytes/2 {
			m.logger.Warn("Raft's queues and the write buffers keep the sizes for the memory at the start: restart the node to shrink them",
				"at_start", bytesize.Text(first.Bytes))
		}
		if err := announce(); err != nil {
			m.logger.Warn("cannot announce the node's memory", "error", err)
		}
		if after.Bytes < before.Bytes {
			debug.FreeOSMemory()
		}
	})
}
