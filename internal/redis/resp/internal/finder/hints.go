package finder

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
)

const (
	// settleTime is how long a shard must have had its owner before this node redirects to it. By then the owner has the
	// same map, and does not redirect back.
	settleTime = time.Second
	// hintAfter is how long a connection must have sent misplaced commands before it gets a hint. It exceeds lendAllTime:
	// for that long after a failure, such as a cut link, a leader sends clients here on purpose.
	hintAfter = lendAllTime + 500*time.Millisecond
	// forgetAfter is the pause in misplaced commands after which hintAfter begins again.
	forgetAfter = 5 * time.Second
	// retryAfter is the minimum time between two looks ahead, each of which delays the connection briefly.
	retryAfter = 500 * time.Millisecond
)

// hints steers a Redis Cluster client to the nodes that lead its hash slots, which saves each command a hop. A command is
// misplaced if another node leads its slot. This node can still run it, so MOVED is only a hint that makes the client
// refresh its slot map, and one is enough. The hint goes to the last command for the slot in its pipeline.
type hints struct {
	// firstMisplaced and lastMisplaced bound the current run of misplaced commands. A hint begins a new run.
	firstMisplaced, lastMisplaced time.Time
	// lookedAheadAt is the time of the last attempt to plan a hint.
	lookedAheadAt time.Time
	// plannedEnd identifies the command that gets the next hint, by the offset in the input at which it ends.
	plannedEnd int64
}

// target returns the node to which a command is redirected, or nil if it gets no hint.
func (h *hints) target(r *Topology, cmd Command, c Conn) *listedNode {
	owner := r.leaders.ownerOfSlot(cmd.Slot)
	if !owner.precedesSelf || isAmongFew(cmd.Slot) {
		return nil
	}
	now := time.Now()
	if now.Sub(h.lastMisplaced) > forgetAfter {
		h.firstMisplaced = now
	}
	h.lastMisplaced = now
	if now.Sub(r.leaders.lastFailure) < lendAllTime+noticeSkew || now.Sub(owner.since) < settleTime {
		return nil
	}
	if !h.isDue(cmd, c, now) || !r.leaders.turns.take(c.Client().Addr, cmd.Slot, now) {
		return nil
	}
	h.firstMisplaced = now
	return &r.nodes[owner.index]
}

// isDue reports whether a misplaced command should get a hint. It may plan the hint for a later command instead.
func (h *hints) isDue(cmd Command, c Conn, now time.Time) bool {
	mayPlan := now.Sub(h.firstMisplaced) >= hintAfter && now.Sub(h.lookedAheadAt) >= retryAfter
	if mayPlan && (c.Client().followsInPipelines() || c.IsAlone()) {
		h.lookedAheadAt = now
		h.plan(cmd, c)
	}
	return cmd.End == h.plannedEnd
}

// plan waits for the rest of the client's pipeline, and chooses its last command for the slot, if that can get a hint.
func (h *hints) plan(first Command, c Conn) {
	if !c.AwaitPipeline() {
		return
	}
	b := batchOf(first, c)
	if b.isComplete && (c.Client().followsInPipelines() || c.IsAlone()) {
		h.plannedEnd = b.end
	}
}

// turns lets only one connection of a client get a hint for a slot within lendAllTime. So a command that its leader sends
// back is run, even if it arrives on another connection. Entries are times in Unix nanoseconds, indexed by a hash. A
// collision only delays a hint.
type turns [4096]atomic.Int64

// take reports whether a connection may give the hint.
func (t *turns) take(client netip.Addr, slot int, now time.Time) bool {
	entry := &t[(xxhash.Sum64(client.AsSlice())+uint64(slot))%uint64(len(t))]
	takenAt := entry.Load()
	// The absolute value covers a clock that was set back.
	return time.Duration(now.UnixNano()-takenAt).Abs() >= lendAllTime && entry.CompareAndSwap(takenAt, now.UnixNano())
}
