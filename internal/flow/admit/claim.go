package admit

import (
	"context"
	"math"
	"time"
)

const (
	// claimFreeBytes is how much a claim may use without asking the gate.
	claimFreeBytes = 1 << 20
	// A claim waits for up to claimGrowth times its last known need, because the work stopped
	// before its full need was known.
	claimGrowth = 4
	// anonymousTag is the tag for work that has no owner.
	anonymousTag Tag = 1
)

// claims tracks the memory that claims hold or wait for.
type claims struct {
	queue queue
	// reserved is included in memory.reserved.
	reserved int
	// progressAt is when the queue became non-empty, or a claim was last granted or
	// released.
	progressAt time.Time
}

// Claim is the memory of work that learns its need only while it runs, such as a script at a leader. If Grant refuses,
// the work ends without effect, calls Wait, and runs again.
//
// The port that received such work may already hold a reservation for it, even on another node.
// So a claim never waits for reservations to end. If nothing is free, claims use the memory
// between the ceiling and the runtime's limit. That memory holds either one claim of any
// size, or several small ones.
//
// A claim without a Gate always gets memory. A claim must not be used concurrently.
type Claim struct {
	Gate        *Gate
	bytes       int
	refusedNeed int
}

// Grant tries to raise the claim to the needed number of bytes, and returns how many bytes the work may use in all. It
// does not wait, so the result may be less than the work needs.
func (c *Claim) Grant(need int) (granted int) {
	if c.Gate == nil {
		return math.MaxInt
	}
	if need > claimFreeBytes+c.bytes && !c.grow(need-c.bytes) {
		c.refusedNeed = need
	}
	return claimFreeBytes + c.bytes
}

func (c *Claim) grow(bytes int) bool {
	g := c.Gate
	g.mu.Lock()
	defer g.mu.Unlock()
	wouldOvertake := c.bytes == 0 && g.claims.queue.length > 0
	if wouldOvertake || c.bytes+bytes > g.largestClaim() || !g.claimFits(c.bytes, bytes) {
		return false
	}
	c.bytes += bytes
	g.addClaimed(bytes)
	return true
}

// RefusedBytes returns the number of bytes that the last refused call of Grant asked for.
func (c *Claim) RefusedBytes() int { return c.refusedNeed }

// Wait waits until the claim has at least the needed number of bytes. It holds no memory meanwhile. The tag identifies
// the connection whose turn it uses in the queue, and may be zero. The error is ErrTooLarge or ErrBusy. The wait ends
// with ctx, or if the connection closes meanwhile.
func (c *Claim) Wait(ctx context.Context, tag Tag, need int) error {
	g := c.Gate
	if g == nil || need <= c.bytes {
		return nil
	}
	c.Release()
	o := g.ByTag(tag)
	if o == nil || o.Gone() { // A write must take effect even if its client has not waited for the reply.
		o = g.Anonymous()
	}
	if need > g.largestClaim() {
		return o.refuseSize(need)
	}
	w := newWaiter(o, max(need, claimGrowth*min(need, g.largestClaim()/claimGrowth)))
	w.minCost = need
	g.mu.Lock()
	if g.claims.queue.length == 0 {
		g.claims.progressAt = time.Now()
	}
	g.claims.queue.push(w, o.Tag().user(), &o.claimFlow)
	g.grantClaims()
	if g.claims.queue.length > 0 {
		g.startReclaimer()
	}
	g.mu.Unlock()
	if err := g.await(ctx, &g.claims.queue, w); err != nil {
		return err
	}
	c.bytes = w.cost
	return nil
}

// Release gives back all that the claim has. The claim can be used again.
func (c *Claim) Release() {
	if c.bytes == 0 {
		return
	}
	g := c.Gate
	g.mu.Lock()
	defer g.mu.Unlock()
	g.addClaimed(-c.bytes)
	c.bytes = 0
	g.grantMemory()
}

func (g *Gate) addClaimed(bytes int) {
	g.claims.reserved += bytes
	g.memory.reserved += bytes
	g.claims.progressAt = time.Now()
}

// largestClaim returns the limit of a claim. It is less than the largest reservation, because
// work that needs a claim, such as a script, leaves much garbage.
func (g *Gate) largestClaim() int { return percent(g.Budget().peak(), largestClaimPercent) }

// claimFits reports whether a claim that already has heldBytes can get extraBytes in addition.
func (g *Gate) claimFits(heldBytes, extraBytes int) bool {
	if g.memory.queue.length == 0 && extraBytes <= g.free() {
		return true
	}
	budget, otherClaimBytes := g.Budget(), g.claims.reserved-heldBytes
	if otherClaimBytes > 0 && g.claims.reserved+extraBytes > budget.Share(10) {
		return false
	}
	return extraBytes <= budget.RuntimeLimit()-g.options.Heap.Bytes()-g.uploads.awaitedBytes-otherClaimBytes
}

// grantClaims grants claims from the head of their queue while they fit.
func (g *Gate) grantClaims() {
	for g.claims.queue.length > 0 {
		w := g.claims.queue.head()
		if !g.claimFits(0, w.cost) {
			return
		}
		g.grantClaim(w)
	}
}

func (g *Gate) grantClaim(w *waiter) {
	g.claims.queue.serve(w)
	g.addClaimed(w.cost)
	w.finishWait(nil)
}

// grantClaimAlone handles a claim at the head of the queue that does not fit although no other claim holds memory. It
// gives that claim all remaining memory, if this covers its known need. It refuses the claim if the queue has made no
// progress for a long time.
func (g *Gate) grantClaimAlone() {
	for g.claims.queue.length > 0 && g.claims.reserved == 0 {
		w := g.claims.queue.head()
		remainingBytes := percent(g.Budget().peak(), claimAloneLimitPercent) - g.options.Heap.Bytes() - g.uploads.awaitedBytes
		switch timeWithoutProgress := time.Since(g.claims.progressAt); {
		case timeWithoutProgress >= settleTime && w.minCost <= remainingBytes:
			w.cost = min(w.cost, remainingBytes)
			g.grantClaim(w)
		case timeWithoutProgress < 2*StallTime: // Stalled clients are disconnected first.
			return
		default:
			g.claims.queue.cancel(w)
			w.finishWait(errNoMemory)
		}
	}
}

// Short reports whether the node is so short of memory that, as a leader, it should refuse large work that the port of
// another node has admitted. It disregards reservations and waiters, because two nodes whose ports are full must still
// serve each other.
func (g *Gate) Short() bool {
	if g == nil {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	isShort := g.options.Heap.Bytes() > percent(g.Budget().peak(), shortPercent)
	if isShort {
		g.startReclaimer()
	}
	return isShort
}
