package admit

import (
	"context"
	"time"
)

const (
	// throttleBurst is how much unused time a Throttle may make up for later. Without it, timers that fire late would
	// lower the rate.
	throttleBurst = 20 * time.Millisecond
	// throttleDebtMax limits for how long earlier writes hold back the next one.
	throttleDebtMax = time.Second
)

// Throttle paces writes while the compactions of the node's store are behind. Users take turns, and so do the connections of
// a user. An Owner is one connection. A Throttle must be used with only one Gate (a node's admission control), whose lock
// guards it.
type Throttle struct {
	// Rate returns the present limit in bytes a second, or zero if there is none. It must not block.
	Rate func() int64

	// window is used only for its queue and flows. Its size limit does not apply.
	window WriteWindow
	// nextWriteAt is when the next write may pass.
	nextWriteAt time.Time
	// armed is true while a timer is about to call grant.
	armed bool
}

// Pass waits until the throttle lets a write through. The caller may hold a reservation. The error is ErrBusy. The wait
// ends with ctx, or if the connection closes meanwhile.
func (o *Owner) Pass(ctx context.Context, t *Throttle, bytes int) error {
	if o == nil {
		return nil
	}
	g := o.gate
	if o.Gone() { // A write must take effect even if its client has not waited for the reply.
		o = g.Anonymous()
	}
	w := newWaiter(o, bytes)
	g.mu.Lock()
	t.window.queue.push(w, o.Tag().user(), t.window.flowOf(o))
	t.grant(g)
	g.mu.Unlock()

	err := g.await(ctx, &t.window.queue, w)

	g.mu.Lock()
	defer g.mu.Unlock()
	if t.window.flowOf(o).waiters == 0 {
		delete(t.window.flows, o)
	}
	return err
}

// grant admits the waiting writes that are due, and sets a timer for the others.
func (t *Throttle) grant(g *Gate) {
	q, rate, now := &t.window.queue, t.Rate(), time.Now()
	if earliest := now.Add(-throttleBurst); rate == 0 || t.nextWriteAt.Before(earliest) {
		t.nextWriteAt = earliest
	}
	for q.length > 0 && !t.nextWriteAt.After(now) {
		w := q.head()
		q.serve(w)
		w.finishWait(nil)
		if rate > 0 {
			t.nextWriteAt = t.nextWriteAt.Add(min(time.Duration(w.cost)*time.Second/time.Duration(rate), throttleDebtMax))
		}
	}
	if q.length == 0 || t.armed {
		return
	}
	t.armed = true
	time.AfterFunc(t.nextWriteAt.Sub(now), func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		t.armed = false
		t.grant(g)
	})
}
