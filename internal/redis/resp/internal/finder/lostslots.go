package finder

import (
	"sync/atomic"
	"time"
)

// lostSlotTime is how long a node's SCAN still reports the keys of a slot that it has lost. A client that scans one
// node after another may have passed the new owner before that got the slot.
const lostSlotTime = 10 * time.Minute

// lostSlots records when this node has lost each slot. All topologies of a node share it. It is safe for concurrent use.
type lostSlots struct {
	// began is the time of the node's first topology.
	began time.Time
	// reportedFor is indexed by slot. SCAN includes the slot until this time.Duration has passed since began.
	reportedFor [slotCount]atomic.Int64
}

// inheritLostSlots completes a new topology. The argument old is the previous one, and may be nil.
func (r *Topology) inheritLostSlots(old *Topology, now time.Time) {
	if old == nil {
		r.lost = &lostSlots{began: now}
		return
	}
	r.lost = old.lost
	age := now.Sub(r.lost.began)
	if age < returnAfter && len(r.active) > len(old.active) {
		// A starting node has all slots until it hears from the others. If that counted, each node of a cluster that has
		// just started would report all keys.
		return
	}
	for slot := range slotCount {
		if old.Owns(slot) && !r.Owns(slot) {
			r.lost.reportedFor[slot].Store(int64(age + lostSlotTime))
		}
	}
}

// HasGivenAway reports whether this node has lent a slot, or has lost it within lostSlotTime.
func (r *Topology) HasGivenAway(slot int, now time.Time) bool {
	return r.borrower(slot) != nil || int64(now.Sub(r.lost.began)) < r.lost.reportedFor[slot].Load()
}
