package admit

import (
	"cmp"
	"slices"
	"time"
)

const (
	// pauseMin and pauseMax bound the time between two forced garbage collections.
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

// startWatching is like startReclaimer for a wait that garbage collections cannot end, but evictions can.
func (g *Gate) startWatching() {
	if !g.memory.isReclaiming && g.ctx.Err() == nil {
		g.memory.isReclaiming = true
		g.reclaimer.Go(g.reclaim)
	}
}

// reclaim frees memory until nobody waits: it collects garbage and disconnects stalled clients. It spends about a fifth
// of its time collecting garbage.
func (g *Gate) reclaim() {
	// holders are the connections that hold much memory which only their client can free.
	var holders map[*Owner]progress
	for {
		began := time.Now()
		if g.takeCollectionWish() {
			g.options.Heap.Collect()
		}
		pause := min(max(4*time.Since(began), pauseMin), pauseMax)

		g.mu.Lock()
		g.grantMemory()
		holders = g.observeHolders(holders)
		g.grantClaimAlone()
		g.grantAlone(holders)
		stalled := append(g.pickStalled(holders), g.pickStalledUploads(holders)...)
		g.mu.Unlock()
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

func (g *Gate) finishReclaimer() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.memory.isReclaiming = g.memory.queue.length+g.claims.queue.length+g.uploads.waiters() > 0
	return !g.memory.isReclaiming
}

// grantAlone handles a waiter at the head of the queue that does not fit although no large
// work is running. It must follow a garbage collection. It lets the request exceed the
// ceiling, or refuses it if waiting cannot free enough memory.
func (g *Gate) grantAlone(holders map[*Owner]progress) {
	budget := g.Budget()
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
			g.reserveFor(w)
		case waitsForClients || timeWithoutProgress < settleTime:
			return
		case usedBytes < percent(budget.peak(), aloneStartPercent) && w.cost <= percent(budget.peak(), aloneLimitPercent)-usedBytes:
			g.reserveFor(w)
		case timeWithoutProgress < StallTime || pending > 0 || g.claims.reserved > 0:
			return
		default:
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

// observeHolders returns the progress of the connections that hold much memory which only their client can free.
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

// pickStalled returns the connections to close so that the head of the queue fits, the longest stalled first.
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
