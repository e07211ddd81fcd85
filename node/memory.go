package node

import (
	"runtime"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/sockets"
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
	n.memory = newMemoryLimit(n.options)
	budget := admit.NewBudget(n.options.Memory, n.memory.atStart, n.options.SharedBy)
	n.memory.warn(budget)
	n.sockets = sockets.NewPool(budget.Sockets())
	n.admission = admit.New(admit.Options{
		Budget:       budget,
		SocketExcess: n.sockets.Excess,
		Cores:        n.options.Cores,
		SmallestPeer: n.gossip.memory.smallest,
		Logger:       n.logger,
	})
	n.admission.FollowBudget(func(b admit.Budget) { n.sockets.SetLimit(b.Sockets()) })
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
