package node

import (
	"runtime"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	// keyCacheBytesMax limits the state store's cache of single keys, because the cache's tables have 32-bit
	// offsets and grow while a lock is held.
	keyCacheBytesMax = 4 << 30
	// memTableBytesMax limits the write buffers. Their contents are lost in a crash, and the next start must replay them
	// from the log.
	memTableBytesMax = 64 << 20
	// raftQueueBytesMin lets a Raft queue hold twice the appends that a leader may have in
	// flight.
	raftQueueBytesMin = 8 << 20
)

// openAdmission decides how much memory the node has, and opens the gate that keeps clients within it.
func (n *Node) openAdmission() {
	n.budget = admit.NewBudget(n.options.Memory, n.options.SharedBy)
	if int64(n.budget.Bytes) < n.options.Memory {
		n.logger.Warn("--memory is more than the container or the machine has, so the node uses less",
			"wanted", bytesize.Text(n.options.Memory), "memory", bytesize.Text(n.budget.Bytes))
	}
	if n.budget.Bytes < admit.BytesTested {
		n.logger.Warn("the node has little memory, and may exceed it under load",
			"memory", bytesize.Text(n.budget.Bytes), "advised_min", bytesize.Text(admit.BytesTested))
	}
	n.admission = admit.New(admit.Options{
		Budget:       n.budget,
		Cores:        n.options.Cores,
		SmallestPeer: n.gossip.memory.smallest,
		Logger:       n.logger,
	})
}

// hostLimits returns the limits of Raft that follow from the node's memory.
func hostLimits(b admit.Budget) multiraft.Limits {
	return multiraft.Limits{
		NodeBytes:   int64(max(b.Share(8), raftQueueBytesMin)),
		InboxBytes:  int64(max(b.Share(16)/runtime.NumCPU(), raftQueueBytesMin)),
		EffectBytes: memTableBytes(b),
	}
}

func memTableBytes(b admit.Budget) int { return min(b.Share(32), memTableBytesMax) }

func keyCacheBytes(b admit.Budget) int { return int(min(int64(b.Share(16)), keyCacheBytesMax)) }

func sendQueuesBytes(b admit.Budget) int { return max(b.Share(16), 2*raftQueueBytesMin) }
