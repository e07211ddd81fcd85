package shardctrler

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// slotKept is how long an overtaken order keeps its slot for its next attempt. If its sender is gone, other
	// orders on the same subject are delayed by this long.
	slotKept = time.Second
	// slotsMax limits the queue. Further orders bypass it: they neither wait nor make others wait.
	slotsMax = 4_096
)

// orderQueue makes the leader decide orders with overlapping subjects first come, first served. An overtaken order
// keeps its slot while its sender retries with a new number. Otherwise a stream of orders on single users could
// starve an order on all users.
//
// The queue is only about fairness, so it is not replicated. The receipts decide what may take effect.
type orderQueue struct {
	// mu guards slots and their timers.
	mu    sync.Mutex
	slots []*orderSlot
}

// orderSlot is an order's position in the queue. All attempts of the order share it.
type orderSlot struct {
	id      uint64
	subject string
	// gone is closed when the slot leaves the queue.
	gone chan struct{}
	// expiry runs between two attempts. It is nil during the first attempt.
	expiry *time.Timer
}

// join returns the slot of an order, and creates it if necessary. The caller must call leave.
func (q *orderQueue) join(id uint64, subject string) *orderSlot {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, p := range q.slots {
		if p.id == id {
			if p.expiry != nil {
				p.expiry.Stop()
			}
			return p
		}
	}
	p := &orderSlot{id: id, subject: subject, gone: make(chan struct{})}
	if len(q.slots) < slotsMax {
		q.slots = append(q.slots, p)
	}
	return p
}

// await waits until no earlier order in the queue can overtake the order in slot p.
func (q *orderQueue) await(ctx context.Context, p *orderSlot) error {
	for earlier := q.before(p); earlier != nil; earlier = q.before(p) {
		select {
		case <-earlier.gone:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// before returns the last slot before p with an overlapping subject, or nil.
func (q *orderQueue) before(p *orderSlot) *orderSlot {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := slices.Index(q.slots, p) - 1; i >= 0; i-- {
		if topology.Overlap(q.slots[i].subject, p.subject) {
			return q.slots[i]
		}
	}
	return nil
}

// leave ends an attempt.
func (q *orderQueue) leave(p *orderSlot, overtaken bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if p.expiry != nil {
		p.expiry.Stop()
	}
	switch i := slices.Index(q.slots, p); {
	case i < 0:
	case overtaken:
		p.expiry = time.AfterFunc(slotKept, func() { q.leave(p, false) })
	default:
		q.slots = slices.Delete(q.slots, i, i+1)
		close(p.gone)
	}
}
