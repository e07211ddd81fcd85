package admit

import "cmp"

const (
	// BytesMin is the smallest budget that is accepted. A user who gives a smaller number has probably
	// forgotten the unit.
	BytesMin = 128 << 20
	// BytesTested is the smallest budget with which a node is known to survive crowds of clients.
	BytesTested = 512 << 20

	// AllowanceMax is the largest Allowance of a connection.
	AllowanceMax = 64 << 10
	// allowanceMin is the Allowance on a node with very many connections.
	allowanceMin = 4 << 10

	// RequestCopies is the memory that a request takes until it is answered, as a multiple
	// of its length.
	RequestCopies = 6
	// ReplyCopies is the memory that a reply takes until it is queued for sending, as a
	// multiple of its length.
	ReplyCopies = 3
)

// Budget is the memory of a process. The sizes of all caches and queues are derived from
// it.
type Budget struct {
	// Bytes is the memory that the process should stay within.
	Bytes int
	// Peak is the memory that the process may use for a request that runs alone. It exceeds Bytes only if Bytes is
	// the default share of a machine. Zero means Bytes.
	Peak int
	// Nodes is the number of nodes that share the process. Zero means one.
	Nodes int

	// cacheBasis, if it is not zero, limits the Bytes that size caches and queues. It is set if GOMEMLIMIT is
	// too low for the sizes that Bytes would give them.
	cacheBasis int
}

// Share returns one node's memory divided by divisor.
func (b Budget) Share(divisor int) int {
	return min(cmp.Or(b.cacheBasis, b.Bytes), b.Bytes) / b.nodes() / divisor
}

// BlockCache returns the size of one node's block cache, which includes the memtables of its store.
func (b Budget) BlockCache() int { return b.Share(8) }

// Sockets returns the memory for the kernel's buffers of one node's connections.
func (b Budget) Sockets() int { return b.Bytes / b.nodes() / 8 }

// outsideHeap returns the memory that the Go runtime does not manage.
func (b Budget) outsideHeap() int {
	if cacheInHeap {
		return 0
	}
	return b.BlockCache() * b.nodes()
}

// RuntimeLimit returns the value for GOMEMLIMIT. The rest of the budget is for the program's code, the kernel's
// buffers, and garbage that is not collected yet.
func (b Budget) RuntimeLimit() int { return b.softLimit() - b.outsideHeap() }

func (b Budget) softLimit() int { return percent(b.Bytes, 75) }

// ceiling returns the size of the heap up to which large work is admitted.
func (b Budget) ceiling() int { return percent(b.Bytes, 60) }

// reserve returns the memory above the ceiling for modest requests, which do not wait
// behind large ones.
func (b Budget) reserve() int { return percent(b.Bytes, 5) }

func (b Budget) peak() int { return max(b.Peak, b.Bytes) }

func (b Budget) nodes() int { return max(b.Nodes, 1) }

// largestPromise returns the most that a process with the given memory can promise.
func largestPromise(memory int) int { return percent(memory, 80) }

func percent(bytes, n int) int { return int(int64(bytes) * int64(n) / 100) }
