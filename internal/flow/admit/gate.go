package admit

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

var (
	// ErrBusy means that the work was refused for now. It had no effect, and may be retried.
	ErrBusy = errors.New("the node is overloaded")
	// ErrTooLarge means that the work would not fit even if it ran alone.
	ErrTooLarge = errors.New("the request is too large for the memory of a node")
)

// Options configure a Gate. Only Budget is required.
type Options struct {
	// Budget is the budget until SetBudget is called.
	Budget Budget
	// Node is the name of this node. A client does not know which node its request went to, so a refusal names it.
	Node string
	// Cores is the number of long reads that run at the same time. Zero means GOMAXPROCS.
	Cores int
	// Heap is the gauge of the memory in use. Nil means the heap of this process.
	Heap Heap
	// SocketExcess returns the memory that sockets take beyond Budget.Sockets. It counts like the heap of this process.
	// It must not block, and may be nil.
	SocketExcess func() int
	// SmallestPeer returns the smallest other node that may have to apply a request, or zero if none is known.
	SmallestPeer func() Peer
	Logger       *slog.Logger
}

// Gate admits the work of all ports of one node.
type Gate struct {
	options   Options
	budget    atomic.Pointer[Budget]
	followers followers

	ctx       context.Context
	cancel    context.CancelFunc
	reclaimer sync.WaitGroup

	allowance atomic.Int64
	refusals  atomic.Uint64
	evictions atomic.Uint64

	// mu guards the fields below, and the marked fields of owners and reservations.
	mu         sync.Mutex
	memory     memory
	claims     claims
	uploads    uploads
	processors processors
	standing   standing
	owners     owners
}

// New returns a gate. The gate runs a goroutine only while memory is short.
func New(o Options) *Gate {
	o.Cores = cmp.Or(o.Cores, runtime.GOMAXPROCS(0))
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	g := &Gate{options: o, owners: newOwners()}
	if o.Heap == nil {
		g.options.Heap = newRuntimeHeap(g.unmanagedBytes)
	}
	g.budget.Store(&o.Budget)
	g.uploads.resize(o.Budget)
	g.standing.byUser = make(map[userID]int)
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.allowance.Store(AllowanceMax)
	return g
}

// unmanagedBytes returns the memory that counts as heap, although the Go runtime does not manage it.
func (g *Gate) unmanagedBytes() int {
	bytes := g.Budget().outsideHeap()
	if g.options.SocketExcess != nil {
		bytes += g.options.SocketExcess()
	}
	return bytes
}

// Close ends all waits with ErrBusy. Work that fits is still admitted.
func (g *Gate) Close() {
	if g == nil {
		return
	}
	g.mu.Lock()
	g.cancel()
	g.mu.Unlock()
	g.reclaimer.Wait()
}

// bytesWithoutGate sizes the caches and queues of a server that has no gate.
const bytesWithoutGate = 1<<31 - 1

// Share returns the node's memory divided by divisor, as the size of a cache or a queue.
func (g *Gate) Share(divisor int) int {
	if g == nil {
		return bytesWithoutGate / divisor
	}
	return g.Budget().Share(divisor)
}

// await waits until the waiter has left the queue. It returns nil if its request was granted.
func (g *Gate) await(ctx context.Context, q *queue, w *waiter) error {
	var cause error
	select {
	case err := <-w.result:
		return err
	case <-ctx.Done():
		cause = ctx.Err()
	case <-w.owner.ctx.Done():
		cause = context.Canceled
	case <-g.ctx.Done():
		cause = context.Canceled
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if w.inHeap {
		q.cancel(w)
		w.finishWait(waitEnded{cause})
		g.grantMemory()
	}
	return <-w.result
}

// finishWait wakes a waiter that has left its queue. The gate's lock must be held.
func (w *waiter) finishWait(err error) {
	w.owner.counters.waited.Add(int64(time.Since(w.queuedAt)))
	if err != nil {
		w.owner.CountRefusal()
	}
	w.result <- err
}

// waitEnded is the ErrBusy of a wait that was canceled or timed out. It wraps the error of the context too.
type waitEnded struct{ cause error }

func (waitEnded) Error() string {
	return ErrBusy.Error() + ": the request waited too long for memory or for its turn"
}

func (e waitEnded) Unwrap() []error { return []error{ErrBusy, e.cause} }

// Stats is a snapshot of a gate's state. Sizes are in bytes.
type Stats struct {
	Limit, Heap int
	// Promised is the memory of all open reservations.
	Promised int
	// Awaited is the memory for the parts of requests that clients may send now.
	Awaited int
	// Free is the memory that can be reserved to large work now.
	Free int
	// Standing is reserved for connections, watches and subscriptions, and cannot exceed StandingLimit.
	Standing, StandingLimit int

	Connections, MemoryWaiters, ProcessorWaiters int
	// Refusals and Evictions count from the start of the gate.
	Refusals, Evictions uint64
}

// Stats returns the present state.
func (g *Gate) Stats() Stats {
	g.mu.Lock()
	defer g.mu.Unlock()
	return Stats{
		Limit:            g.Budget().Bytes,
		Heap:             g.options.Heap.Bytes(),
		Promised:         g.memory.reserved,
		Awaited:          g.uploads.awaitedBytes,
		Free:             max(g.free(), 0),
		Standing:         g.standing.total,
		StandingLimit:    g.standingLimit(),
		Connections:      len(g.owners.connected),
		MemoryWaiters:    g.memory.queue.length + g.claims.queue.length + g.uploads.waiters(),
		ProcessorWaiters: g.processors.queue.length,
		Refusals:         g.refusals.Load(),
		Evictions:        g.evictions.Load(),
	}
}
