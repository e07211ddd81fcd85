package admit

import (
	"cmp"
	"slices"
	"time"
)

// The gate, a node's admission control, queues requests until their memory fits below a ceiling on the heap. A waiter
// normally gets its memory when other work releases some. That is not enough, because nothing tells the gate when the heap
// shrinks. A queue could wait for ever for three reasons:
//
//   - The heap is full of garbage. Go collects in proportion to allocations, and work that waits allocates nothing.
//   - A client holds memory, because it neither reads its replies nor sends the rest of its request.
//   - The head of the queue needs more than is ever free below the ceiling.
//
// So one goroutine, the reclaimer, runs while anything waits. Each round collects garbage, grants what now fits, lets
// an oversized head run alone, and evicts stalled clients. Eviction comes last, because only it harms a client, and the
// steps before it may make it needless.

const (
	// pauseMin and pauseMax bound the time between two rounds of the reclaimer.
	pauseMin = 20 * time.Millisecond
	pauseMax = time.Second
	// settleTime is how long the stores get to release the memory of earlier work, before a
	// request runs that may need all memory.
	settleTime = 500 * time.Millisecond
	// StallTime is how long a client may keep others waiting while it transfers less than AllowanceMax bytes.
	StallTime = 5 * time.Second
)

// startReclaimer starts the goroutine that frees memory, unless it is already running. The gate's lock must be held.
func (g *Gate) startReclaimer() {
	g.memory.wantsCollection = true
	g.startWatching()
}

// startWatching starts the reclaimer without requesting a garbage collection. It is for a wait that only an eviction can
// end, where a collection would waste processor time.
func (g *Gate) startWatching() {
	if !g.memory.isReclaiming && g.ctx.Err() == nil {
		g.memory.isReclaiming = true
		g.reclaimer.Go(g.reclaim)
	}
}

// reclaim runs rounds until nobody waits.
func (g *Gate) reclaim() {
	// holders are the connections that hold much memory which only their client can free.
	var holders map[*Owner]progress
	for {
		began := time.Now()
		if g.takeCollectionWish() {
			g.options.Heap.Collect()
		}
		// Collect for about a fifth of the time, so that the running work, which frees the memory, keeps its processors.
		pause := min(max(4*time.Since(began), pauseMin), pauseMax)

		g.mu.Lock()
		g.grantMemory()
		holders = g.observeHolders(holders)
		g.grantClaimAlone()
		g.grantAlone(holders)
		stalled := append(g.pickStalled(holders), g.pickStalledUploads(holders)...)
		g.mu.Unlock()
		// Evict without the lock, because disconnecting runs the port's code.
		for _, o := range stalled {
			o.evict()
		}

		select {
		case <-time.After(pause):
		case <-g.ctx.Done():
			return
		}
		if g.finishReclaimer() {
			return
		}
	}
}

// takeCollectionWish reports whether this round of reclaiming should collect garbage.
func (g *Gate) takeCollectionWish() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	isWanted := g.memory.wantsCollection || g.memory.queue.length+g.claims.queue.length > 0
	g.memory.wantsCollection = false
	return isWanted
}

// finishReclaimer reports whether the reclaimer must end. It decides under the lock, so a new waiter either keeps this
// goroutine running or starts another.
func (g *Gate) finishReclaimer() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.memory.isReclaiming = g.memory.queue.length+g.claims.queue.length+g.uploads.waiters() > 0
	return !g.memory.isReclaiming
}

// grantAlone decides about a request at the head of the queue that does not fit below the ceiling, although no other
// large request is running. No reservation will end that could make room, so the request would block the queue for ever.
// Refusing it at once would be wrong too: the ceiling is low because many requests run at a time and their costs are
// estimates, but a single one can safely use more.
//
// Two rules keep that safe. Only one large request runs above the ceiling, because its reservation ends the loop. And
// the caller has just collected garbage, so the size of the heap is what is really in use.
func (g *Gate) grantAlone(holders map[*Owner]progress) {
	budget := g.Budget()
	// pending is the memory that only clients can free, and unmoved is the part whose clients have shown no progress yet.
	pending, unmoved := 0, 0
	for o, last := range holders {
		pending += int(o.pending.Load())
		if !last.hasMoved {
			unmoved += int(o.pending.Load())
		}
	}
	for g.memory.queue.length > 0 && g.memory.reserved == g.memory.smallReserved+g.claims.reserved {
		w := g.memory.queue.head()
		usedBytes := g.options.Heap.Bytes() + g.claims.reserved + g.uploads.awaitedBytes
		timeWithoutProgress := time.Since(g.memory.progressAt)
		// A huge request does not wait for clients that are merely slow, because others would queue behind it.
		isHuge := w.cost > budget.ceiling()/2
		waitsForClients := unmoved > budget.reserve() || (pending > budget.reserve() && !isHuge)
		switch {
		case usedBytes < budget.ceiling() && w.cost <= budget.softLimit()-usedBytes:
			// The request stays below the runtime's soft limit, so waiting would gain nothing.
			g.reserveFor(w)
		case waitsForClients || timeWithoutProgress < settleTime:
			// Going beyond that limit makes the runtime collect all the time. Avoid it while clients or the stores may
			// still release memory.
			return
		case usedBytes < percent(budget.peak(), aloneStartPercent) && w.cost <= percent(budget.peak(), aloneLimitPercent)-usedBytes:
			// Waiting has not helped. The request gets nearly all memory that the process may have.
			g.reserveFor(w)
		case timeWithoutProgress < StallTime || pending > 0 || g.claims.reserved > 0:
			// Even that is too little now. But an eviction or the end of a claim can still change it.
			return
		default:
			// Nothing is left to wait for. Refuse the request, so that those behind it can run.
			g.memory.queue.cancel(w)
			w.finishWait(errNoMemory)
			g.grantMemory()
		}
	}
}

// progress is the last time at which a client was seen to transfer data, and its byte count at that time.
type progress struct {
	at    time.Time
	bytes int64
	// hasMoved is true once the client has transferred data while it was observed.
	hasMoved bool
}

// observeHolders returns the progress of the connections that hold much memory which only their client can free. Only a
// transfer of AllowanceMax bytes counts as progress. Otherwise a client could keep its memory by sending a byte now and then.
func (g *Gate) observeHolders(previous map[*Owner]progress) map[*Owner]progress {
	now := time.Now()
	holders := make(map[*Owner]progress, len(previous))
	for _, o := range g.owners.connected {
		if o.pending.Load() <= g.allowance.Load() {
			continue
		}
		transferred := o.counters.received.Load() + o.counters.sent.Load()
		lastProgress, ok := previous[o]
		if !ok || transferred-lastProgress.bytes >= AllowanceMax {
			lastProgress = progress{at: now, bytes: transferred, hasMoved: ok}
		}
		holders[o] = lastProgress
	}
	return holders
}

// pickStalled returns the connections to close so that the head of the queue fits, the longest stalled first. It picks no
// more than needed, because a stalled client does no harm while nobody needs its memory, and may yet continue.
func (g *Gate) pickStalled(holders map[*Owner]progress) []*Owner {
	head := cmp.Or(g.memory.queue.head(), g.claims.queue.head())
	if head == nil {
		return nil
	}
	var stalled []*Owner
	for o, last := range holders {
		if time.Since(last.at) >= StallTime {
			stalled = append(stalled, o)
		}
	}
	slices.SortFunc(stalled, func(a, b *Owner) int {
		return cmp.Or(holders[a].at.Compare(holders[b].at), cmp.Compare(b.pending.Load(), a.pending.Load()))
	})
	missingBytes := head.cost - g.free()
	for i, o := range stalled {
		if missingBytes <= 0 {
			return stalled[:i]
		}
		delete(holders, o)
		missingBytes -= max(int(o.pending.Load()), o.reserved)
	}
	return stalled
}

// evict tells the port to drop a stalled client. Only some evictions are logged, because a
// crowd causes thousands.
func (o *Owner) evict() {
	if n := o.gate.evictions.Add(1); n <= 10 || n%100 == 0 {
		o.gate.options.Logger.Warn("evicting a stalled client that holds memory for which others wait",
			"port", o.port, "client", o.address, "bytes", o.pending.Load(), "evicted_so_far", n)
	}
	o.disconnect()
}
