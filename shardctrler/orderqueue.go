package shardctrler

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// placeKept is how long an overtaken order keeps its place for the next attempt. If its sender has gone, other
	// orders on the subject wait that long in vain.
	placeKept = time.Second
	// placesMax limits the queue. Further orders have no place: they wait for none, and none waits for them.
	placesMax = 4_096
)

// orderQueue lets the leader decide orders whose subjects overlap in the order of their arrival. An order that is
// overtaken keeps its place while its sender takes the new number. Otherwise a stream of orders on single users could
// overtake one on all users for ever.
//
// The queue is only about fairness, so it is not replicated. The receipts decide what may take effect.
type orderQueue struct {
	mu     sync.Mutex // guards places, and the timers in them
	places []*orderPlace
}

// orderPlace is shared by all attempts of an order.
type orderPlace struct {
	id      uint64
	subject string
	gone    chan struct{} // closed when it is no longer in the queue
	expiry  *time.Timer   // runs between two attempts; nil during the first
}

// join returns the place of an order. The caller must call leave.
func (q *orderQueue) join(id uint64, subject string) *orderPlace {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, p := range q.places {
		if p.id == id {
			if p.expiry != nil {
				p.expiry.Stop()
			}
			return p
		}
	}
	p := &orderPlace{id: id, subject: subject, gone: make(chan struct{})}
	if len(q.places) < placesMax {
		q.places = append(q.places, p)
	}
	return p
}

// await waits until no earlier order can overtake the one at a place.
func (q *orderQueue) await(ctx context.Context, p *orderPlace) error {
	for earlier := q.before(p); earlier != nil; earlier = q.before(p) {
		select {
		case <-earlier.gone:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// before returns the last place before p whose subject overlaps, nil if there is none.
func (q *orderQueue) before(p *orderPlace) *orderPlace {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := slices.Index(q.places, p) - 1; i >= 0; i-- {
		if topology.Overlap(q.places[i].subject, p.subject) {
			return q.places[i]
		}
	}
	return nil
}

// leave ends an attempt.
func (q *orderQueue) leave(p *orderPlace, overtaken bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if p.expiry != nil {
		p.expiry.Stop()
	}
	switch i := slices.Index(q.places, p); {
	case i < 0:
	case overtaken:
		p.expiry = time.AfterFunc(placeKept, func() { q.leave(p, false) })
	default:
		q.places = slices.Delete(q.places, i, i+1)
		close(p.gone)
	}
}
