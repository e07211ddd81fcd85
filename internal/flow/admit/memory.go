package admit

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
)

// smallBytes is how much a connection may reserve without waiting behind others.
const smallBytes = RequestCopies * AllowanceMax

var errNoMemory = fmt.Errorf("%w: it has no free memory (see flotilla top, and start --memory)", ErrBusy)

// memory is the state of a Gate's memory admission. A client connection (an Owner) reserves memory before large work, and
// waits in a fair queue unless the heap and all reservations stay below the ceiling, a fixed share of the node's memory.
type memory struct {
	queue    queue
	reserved int
	// smallReserved is the part of the reserved bytes that was granted from the reserve for small requests.
	smallReserved int
	// isReclaiming is true while Gate.reclaim runs in its goroutine.
	isReclaiming bool
	// wantsCollection is true if that goroutine should collect garbage in its next round.
	wantsCollection bool
	// progressAt is when the queue became non-empty, a reservation was last granted from it, or
	// a large reservation last ended.
	progressAt time.Time
}

// Reservation is memory that some work may allocate. Its methods accept a nil
// receiver.
type Reservation struct {
	owner *Owner
	// The gate's lock guards the following fields.
	bytes   int
	isSmall bool
	ended   bool
}

// BytesOf returns the size of a reservation, which may be nil.
func BytesOf(r *Reservation) int {
	if r == nil {
		return 0
	}
	r.owner.gate.mu.Lock()
	defer r.owner.gate.mu.Unlock()
	return r.bytes
}

// Allowance returns how many bytes of requests the connection may have in progress without asking, and likewise of
// replies. It is AllowanceMax, unless the node has very many connections.
func (o *Owner) Allowance() int {
	if o == nil {
		return math.MaxInt
	}
	return int(o.gate.allowance.Load())
}

// Take waits until it can reserve bytes of memory. The caller must end the reservation, even if the connection closes.
// The error is ErrTooLarge or ErrBusy. The wait ends with ctx or the connection.
func (o *Owner) Take(ctx context.Context, bytes int) (*Reservation, error) {
	if o == nil {
		return nil, nil
	}
	return o.take(ctx, bytes, o.tryTake)
}

// take implements Take. It calls the function try with the gate's lock held, and waits if that returns nil.
func (o *Owner) take(ctx context.Context, bytes int, try func(bytes int) *Reservation) (*Reservation, error) {
	g := o.gate
	if bytes > largestReservation(g.Budget().peak()) {
		return nil, o.refuseSize(bytes)
	}
	g.mu.Lock()
	if p := try(bytes); p != nil {
		g.mu.Unlock()
		return p, nil
	}
	if g.exhausted() { // Waiters take memory too.
		g.startReclaimer()
		g.mu.Unlock()
		o.CountRefusal()
		return nil, errNoMemory
	}
	if g.memory.queue.length == 0 {
		g.memory.progressAt = time.Now()
	}
	w := newWaiter(o, bytes)
	g.memory.queue.push(w, o.Tag().user(), &o.memoryFlow)
	g.grantMemory()
	g.startReclaimer()
	g.mu.Unlock()
	if err := g.await(ctx, &g.memory.queue, w); err != nil {
		return nil, err
	}
	return &Reservation{owner: o, bytes: bytes}, nil
}

// TakeEvenIfGone is like Take, but keeps waiting if the client disconnects. It is for a write that must still run,
// because the writes that the client sent after it will run too.
func (o *Owner) TakeEvenIfGone(ctx context.Context, bytes int) (*Reservation, error) {
	reservation, err := o.Take(ctx, bytes)
	if err != nil && ctx.Err() == nil && o.Gone() {
		return o.gate.Anonymous().Take(ctx, bytes)
	}
	return reservation, err
}

// CheckRequest returns ErrTooLarge if a request of the given length is too large for some node of the cluster.
// A follower cannot refuse what is in the log, so the node with the least memory sets the limit.
func (o *Owner) CheckRequest(length int) error {
	if length <= 1<<20 || length <= o.LargestRequest() {
		return nil
	}
	o.CountRefusal()
	smallest := o.gate.smallestNode()
	node := "this node"
	if smallest.Name != "" {
		node = "node " + smallest.Name
	}
	return fmt.Errorf("%w: it has %s, and %s with %s accepts %s; raise --memory there",
		ErrTooLarge, bytesize.Text(length), node, bytesize.Text(smallest.Peak), bytesize.Text(LargestRequestFor(smallest.Peak)))
}

// LargestRequest returns the greatest length that CheckRequest accepts.
func (o *Owner) LargestRequest() int {
	if o == nil {
		return math.MaxInt
	}
	return LargestRequestFor(o.gate.smallestNode().Peak)
}

// LargestRequestFor returns the length of the largest request that a node with the given Budget.Peak can apply.
func LargestRequestFor(peak int) int { return largestReservation(peak) / RequestCopies }

// Peer is another node of the cluster.
type Peer struct {
	Name string
	// Peak is the node's Budget.Peak.
	Peak int
}

// smallestNode returns the node that limits the size of requests.
func (g *Gate) smallestNode() Peer {
	options := &g.options
	smallest := Peer{Name: options.Node, Peak: g.Budget().peak()}
	if options.SmallestPeer != nil {
		if peer := options.SmallestPeer(); peer.Peak > 0 && peer.Peak < smallest.Peak {
			smallest = peer
		}
	}
	return smallest
}

func (o *Owner) refuseSize(bytes int) error {
	o.CountRefusal()
	return fmt.Errorf("%w: it needs %s, and a node has %s in all; raise --memory",
		ErrTooLarge, bytesize.Text(bytes), bytesize.Text(o.gate.Budget().peak()))
}

// TryTake is like Take, but does not wait. A request for zero bytes always succeeds, and the caller can then Grow that
// reservation.
func (o *Owner) TryTake(bytes int) (*Reservation, bool) {
	if o == nil {
		return nil, true
	}
	if bytes == 0 {
		return &Reservation{owner: o}, true
	}
	o.gate.mu.Lock()
	defer o.gate.mu.Unlock()
	p := o.tryTake(bytes)
	return p, p != nil
}

func (o *Owner) tryTake(bytes int) *Reservation {
	fits, isSmall := o.fits(bytes)
	if !fits {
		return nil
	}
	o.addReserved(bytes, isSmall)
	return &Reservation{owner: o, bytes: bytes, isSmall: isSmall}
}

// Fits reports whether there is memory for a reply of the given length that a read has already produced. If not, the
// caller should drop the reply, call Take for ReplyCopies times the length, and run the read again.
func (o *Owner) Fits(length int) bool {
	if o == nil {
		return true
	}
	o.gate.mu.Lock()
	defer o.gate.mu.Unlock()
	fits, _ := o.fits(length)
	return fits
}

// fits reports whether the owner can have bytes without waiting. isSmall is true if they fit
// only into the reserve for small requests.
func (o *Owner) fits(bytes int) (fits, isSmall bool) {
	g := o.gate
	if g.memory.queue.length == 0 && bytes <= g.free() {
		return true, false
	}
	if bytes > smallBytes-o.reserved-int(o.pending.Load()) {
		return false, false
	}
	budget := g.Budget()
	spare := budget.reserve() - max(g.options.Heap.Bytes()-budget.ceiling(), 0)
	return g.memory.smallReserved+bytes <= spare, true
}

// Grow adds bytes to a reservation if they are free, and reports whether it did. Work that
// already has a large reservation has priority over waiters, because it frees memory by
// finishing.
func (p *Reservation) Grow(bytes int) bool {
	if p == nil {
		return true
	}
	g := p.owner.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	fits, isSmall := p.owner.fits(bytes)
	if !fits && p.bytes > smallBytes {
		fits = bytes <= g.free()
		isSmall = false
	}
	if !fits || p.ended {
		return false
	}
	p.owner.addReserved(-p.bytes, p.isSmall)
	p.bytes += bytes
	p.isSmall = isSmall
	p.owner.addReserved(p.bytes, p.isSmall)
	return true
}

// End gives the reservation back. Further calls do nothing.
func (p *Reservation) End() {
	if p == nil {
		return
	}
	g := p.owner.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.ended {
		return
	}
	p.ended = true
	p.owner.addReserved(-p.bytes, p.isSmall)
	if g.memory.queue.length > 0 && p.bytes > smallBytes {
		g.memory.progressAt = time.Now()
	}
	g.grantMemory()
}

func (o *Owner) addReserved(bytes int, isSmall bool) {
	o.reserved += bytes
	o.gate.memory.reserved += bytes
	if isSmall {
		o.gate.memory.smallReserved += bytes
	}
}

// free returns how much can be reserved. It may be negative.
func (g *Gate) free() int {
	budget := g.Budget()
	return (budget.ceiling()-g.options.Heap.Bytes())/budget.nodes() - g.uploads.awaitedBytes - g.memory.reserved
}

// exhausted reports whether the heap is so large that the gate refuses even new waiters and connections.
func (g *Gate) exhausted() bool {
	return g.options.Heap.Bytes() > percent(g.Budget().peak(), exhaustedPercent)
}

// grantMemory grants reservations from the head of the queue while they fit.
func (g *Gate) grantMemory() {
	g.grantClaims()
	for g.memory.queue.length > 0 {
		w := g.memory.queue.head()
		if w.cost > g.free() {
			return
		}
		g.reserveFor(w)
	}
}

func (g *Gate) reserveFor(w *waiter) {
	g.memory.queue.serve(w)
	g.memory.progressAt = time.Now()
	w.owner.addReserved(w.cost, false /* isSmall */)
	w.finishWait(nil)
}
