package memory

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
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
	// raftQueuesMin is the number of inboxes, and of send queues, that even the smallest node has room for.
	raftQueuesMin = 2
)

// HostWorkers returns the number of Raft's workers. There is one for each core, as far as their inboxes fit into the
// node's memory.
func HostWorkers(b admit.Budget, cores int) int {
	return min(cores, inboxesBytes(b)/raftQueueBytesMin)
}

// inboxesBytes returns the size of the inboxes of all workers together.
func inboxesBytes(b admit.Budget) int { return max(b.Share(16), raftQueuesMin*raftQueueBytesMin) }

// HostLimits returns the limits of Raft that follow from the node's memory and the result of [HostWorkers].
func HostLimits(b admit.Budget, workers int) multiraft.Limits {
	return multiraft.Limits{
		NodeBytes:   int64(max(b.Share(8), raftQueueBytesMin)),
		InboxBytes:  int64(inboxesBytes(b) / workers),
		EffectBytes: MemTableBytes(b),
	}
}

// MemTableBytes returns the size of a write buffer of the state store.
func MemTableBytes(b admit.Budget) int { return min(b.Share(32), memTableBytesMax) }

// KeyCacheBytes returns the size of the state store's cache of single keys.
func KeyCacheBytes(b admit.Budget) int { return int(min(int64(b.Share(16)), keyCacheBytesMax)) }

// SendQueuesBytes returns the size of all queues of the transport together.
func SendQueuesBytes(b admit.Budget) int { return max(b.Share(16), raftQueuesMin*raftQueueBytesMin) }

// NewBlockCache returns a block cache whose size follows the gate's budget.
func NewBlockCache(gate *admit.Gate) *pebble.Cache {
	firstBytes := gate.Budget().BlockCache()
	cache := pebble.NewCache(int64(firstBytes))
	// Pebble cannot resize a cache, but it subtracts reservations from the size, also negative ones.
	release := func() {}
	gate.FollowBudget(func(b admit.Budget) {
		const unit = 1 << 20 // A tiny negative reservation could not be released.
		release()
		release = cache.Reserve((firstBytes - b.BlockCache()) / unit * unit)
	})
	return cache
}
