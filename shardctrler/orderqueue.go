package shardctrler

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// slotRetention is how long an overtaken order keeps its slot for its next attempt. If its sender is gone, other
	// orders on the same subject are delayed by this long.
	slotRetention = time.Second
	// slotsMax limits the queue. Further orders bypass it: they neither wait nor make others wait.
	slotsMax = 4_096
)

// orderQueue makes the leader decide orders with overlapping subjects first come, first served. An order is
// overtaken if another order on its subject has taken effect after the latest receipt that its sender knew of. It then
// keeps its slot while its sender learns of the new receipts and retries. Otherwise a stream of orders on single users
// could starve an order on all users.
//
// The queue is only about fairness, so it is not replicated. The receipts (the stored outcomes of orders) decide
// what may take effect.
type orderQueue struct {
	// mu guards slots and their timers.
	mu    sync.Mutex
	slots []*orderSlot
}

// orderSlot is an order's position in the queue. All attempts of the order share it.
type orderSlot struct {
	id      uint64
	subject string
	// removed is closed when the slot leaves the queue.
	removed chan struct{}
	// expiry removes the slot if the next attempt does not come in time. It is nil during the first attempt.
	expiry *time.Timer
}

// join returns the slot of an order, and creates it if necessary. The caller must call leave.
func (q *orderQueue) join(id uint64, subject string) *orderSlot {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, slot := range q.slots {
		if slot.id == id {
			if slot.expiry != nil {
				slot.expiry.Stop()
			}
			return slot
		}
	}
	slot := &orderSlot{id: id, subject: subject, removed: make(chan struct{})}
	if len(q.slots) < slotsMax {
		q.slots = append(q.slots, slot)
	}
	return slot
}

// await waits until no earlier order in the queue can overtake the order in the given slot.
func (q *orderQueue) await(ctx context.Context, slot *orderSlot) error {
	for earlier := q.predecessor(slot); earlier != nil; earlier = q.predecessor(slot) {
		select {
		case <-earlier.removed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// predecessor returns the last slot before the given one with an overlapping subject, or nil.
func (q *orderQueue) predecessor(slot *orderSlot) *orderSlot {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := slices.Index(q.slots, slot) - 1; i >= 0; i-- {
		if topology.SubjectsOverlap(q.slots[i].subject, slot.subject) {
			return q.slots[i]
		}
	}
	return nil
}

// leave ends an attempt of an order, and removes its slot. If the order was overtaken, the slot stays for
// slotRetention, so that the next attempt can use it.
func (q *orderQueue) leave(slot *orderSlot, overtaken bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if slot.expiry != nil {
		slot.expiry.Stop()
	}
	switch i := slices.Index(q.slots, slot); {
	case i < 0:
	case overtaken:
		slot.expiry = time.AfterFunc(slotRetention, func() { q.leave(slot, false /* overtaken */) })
	default:
		q.slots = slices.Delete(q.slots, i, i+1)
		close(slot.removed)
	}
}
