package admit

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
)

// modestBytes is how much a connection may be promised without waiting behind others.
const modestBytes = RequestCopies * AllowanceMax

var errNoMemory = fmt.Errorf("%w: it has no free memory (see flotilla top, and start --memory)", ErrBusy)

// memory holds a gate's promises and the waiters for promises.
type memory struct {
	queue    queue
	promised int
	// modestPromised is the part of the promised bytes that was granted from the reserve for small requests.
	modestPromised int
	// relieving is true while Gate.relieve runs in its goroutine.
	relieving bool
	// wantsCollection is true if that goroutine should collect garbage in its next round.
	wantsCollection bool
	// progressAt is when the queue became non-empty, a promise was last granted from it, or
	// a large promise last ended.
	progressAt time.Time
}

// Promise is a reservation of memory that some work may allocate. Its methods accept a nil
// receiver.
type Promise struct {
	owner *Owner
	// The gate's lock guards the following fields.
	bytes    int
	isModest bool
	ended    bool
}

// Allowance returns how many bytes of requests the connection may have in progress without asking, and likewise of
// replies. It is AllowanceMax, unless the node has very many connections.
func (o *Owner) Allowance() int {
	if o == nil {
		return math.MaxInt
	}
	return int(o.gate.allowance.Load())
}

// Take waits until it can promise bytes of memory. The caller must end the promise, even if the connection closes.
// The error is ErrTooLarge or ErrBusy. The wait ends with ctx or the connection.
func (o *Owner) Take(ctx context.Context, bytes int) (*Promise, error) {
	if o == nil {
		return nil, nil
	}
	return o.take(ctx, bytes, o.tryTake)
}

// take implements Take. It calls the function try with the gate's lock held, and waits if that returns nil.
func (o *Owner) take(ctx context.Context, bytes int, try func(bytes int) *Promise) (*Promise, error) {
	g := o.gate
	if bytes > largestPromise(g.Budget().peak()) {
		return nil, o.refuseSize(bytes)
	}
	g.mu.Lock()
	if p := try(bytes); p != nil {
		g.mu.Unlock()
		return p, nil
	}
	if g.exhausted() { // Waiters take memory too.
		g.startRelief()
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
	g.startRelief()
	g.mu.Unlock()
	if err := g.await(ctx, &g.memory.queue, w); err != nil {
		return nil, err
	}
	return &Promise{owner: o, bytes: bytes}, nil
}

// TakeEvenIfGone is like Take, but keeps waiting if the client disconnects. It is for a write that must still run,
// because the writes that the client sent after it will run too.
func (o *Owner) TakeEvenIfGone(ctx context.Context, bytes int) (*Promise, error) {
	promise, err := o.Take(ctx, bytes)
	if err != nil && ctx.Err() == nil && o.Gone() {
		return o.gate.Anonymous().Take(ctx, bytes)
	}
	return promise, err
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
func LargestRequestFor(peak int) int { return largestPromise(peak) / RequestCopies }

// Peer is another node of the cluster.
type Peer struct {
	Name string
	// Peak is the node's Budget.Peak.
	Peak int
}

// smallestNode returns the node that limits the size of requests. It has no name if it is this node.
func (g *Gate) smallestNode() Peer {
	options := &g.options
	smallest := Peer{Peak: g.Budget().peak()}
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
// promise.
func (o *Owner) TryTake(bytes int) (*Promise, bool) {
	if o == nil {
		return nil, true
	}
	if bytes == 0 {
		return &Promise{owner: o}, true
	}
	o.gate.mu.Lock()
	defer o.gate.mu.Unlock()
	p := o.tryTake(bytes)
	return p, p != nil
}

func (o *Owner) tryTake(bytes int) *Promise {
	fits, isModest := o.fits(bytes)
	if !fits {
		return nil
	}
	o.addPromised(bytes, isModest)
	return &Promise{owner: o, bytes: bytes, isModest: isModest}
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

// fits reports whether the owner can have bytes without waiting. isModest is true if they fit
// only into the reserve for modest requests.
func (o *Owner) fits(bytes int) (fits, isModest bool) {
	g := o.gate
	if g.memory.queue.length == 0 && bytes <= g.free() {
		return true, false
	}
	if bytes > modestBytes-o.promised-int(o.pending.Load()) {
		return false, false
	}
	budget := g.Budget()
	spare := budget.reserve() - max(g.options.Heap.Bytes()-budget.ceiling(), 0)
	return g.memory.modestPromised+bytes <= spare, true
}

// Grow adds bytes to a promise if they are free, and reports whether it did. Work that
// already has a large promise has priority over waiters, because it frees memory by
// finishing.
func (p *Promise) Grow(bytes int) bool {
	if p == nil {
		return true
	}
	g := p.owner.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	fits, isModest := p.owner.fits(bytes)
	if !fits && p.bytes > modestBytes {
		fits = bytes <= g.free()
		isModest = false
	}
	if !fits || p.ended {
		return false
	}
	p.owner.addPromised(-p.bytes, p.isModest)
	p.bytes += bytes
	p.isModest = isModest
	p.owner.addPromised(p.bytes, p.isModest)
	return true
}

// End gives the promise back. Further calls do nothing.
func (p *Promise) End() {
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
	p.owner.addPromised(-p.bytes, p.isModest)
	if g.memory.queue.length > 0 && p.bytes > modestBytes {
		g.memory.progressAt = time.Now()
	}
	g.grantMemory()
}

func (o *Owner) addPromised(bytes int, isModest bool) {
	o.promised += bytes
	o.gate.memory.promised += bytes
	if isModest {
		o.gate.memory.modestPromised += bytes
	}
}

// free returns how much can be promised. It may be negative.
func (g *Gate) free() int {
	budget := g.Budget()
	return (budget.ceiling()-g.options.Heap.Bytes())/budget.nodes() - g.uploads.awaitedBytes - g.memory.promised
}

// exhausted reports whether the heap is so large that the gate refuses even new waiters and connections.
func (g *Gate) exhausted() bool {
	return g.options.Heap.Bytes() > percent(g.Budget().peak(), 75)
}

// grantMemory grants promises from the head of the queue while they fit.
func (g *Gate) grantMemory() {
	g.grantClaims()
	for g.memory.queue.length > 0 {
		w := g.memory.queue.head()
		if w.cost > g.free() {
			return
		}
		g.promiseTo(w)
	}
}

func (g *Gate) promiseTo(w *waiter) {
	g.memory.queue.serve(w)
	g.memory.progressAt = time.Now()
	w.owner.addPromised(w.cost, false /* isModest */)
	w.finishWait(nil)
}
