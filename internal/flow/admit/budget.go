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

// These thresholds are percentages of Budget.Bytes.
const (
	// ceilingPercent is the size of the heap up to which large work is admitted.
	ceilingPercent = 60
	// reservePercent is the memory above the ceiling for small requests.
	reservePercent = 5
	// softLimitPercent is the memory of the Go runtime and the block caches together.
	softLimitPercent = 75
)

// These thresholds are percentages of Budget.Peak.
const (
	// A request that runs alone may begin while less than aloneStartPercent is in use, and may fill the memory up to
	// aloneLimitPercent. A claim that runs alone may fill it up to claimAloneLimitPercent.
	aloneStartPercent      = 65
	aloneLimitPercent      = 95
	claimAloneLimitPercent = 85
	// shortPercent is the size of the heap above which a leader refuses large work; see Gate.Short.
	shortPercent = 70
	// exhaustedPercent is the size of the heap above which the gate refuses even new waiters and connections.
	exhaustedPercent = 75
	// largestClaimPercent and largestReservationPercent limit a single claim and a single reservation.
	largestClaimPercent       = 70
	largestReservationPercent = 80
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

func (b Budget) softLimit() int { return percent(b.Bytes, softLimitPercent) }

// ceiling returns the size of the heap up to which large work is admitted.
func (b Budget) ceiling() int { return percent(b.Bytes, ceilingPercent) }

// reserve returns the memory above the ceiling for small requests, which do not wait
// behind large ones.
func (b Budget) reserve() int { return percent(b.Bytes, reservePercent) }

func (b Budget) peak() int { return max(b.Peak, b.Bytes) }

func (b Budget) nodes() int { return max(b.Nodes, 1) }

// largestReservation returns the most that a process with the given memory can reserve.
func largestReservation(memory int) int { return percent(memory, largestReservationPercent) }

func percent(bytes, n int) int { return int(int64(bytes) * int64(n) / 100) }
