package client

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// alarm calls the router's Tick when it is due. It may also fire early, which is harmless.
type alarm struct {
	// mu guards next.
	mu sync.Mutex
	// next is when the alarm fires next, or zero if it is not set.
	next time.Time
	// changed wakes run after next was moved to an earlier time.
	changed chan struct{}
}

func newAlarm() *alarm { return &alarm{changed: make(chan struct{}, 1)} }

// set makes the alarm fire no later than the given time. A zero time has no effect.
func (a *alarm) set(due time.Time) {
	if due.IsZero() {
		return
	}
	a.mu.Lock()
	isSooner := a.next.IsZero() || due.Before(a.next)
	if isSooner {
		a.next = due
	}
	a.mu.Unlock()
	if isSooner {
		wakeup.Send(a.changed)
	}
}

// run calls the function ring at the times that were set, until ctx ends. That function must call set to schedule the
// next call.
func (a *alarm) run(ctx context.Context, clock func() time.Time, ring func()) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		a.mu.Lock()
		next := a.next
		a.mu.Unlock()
		if next.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(next.Sub(clock()))
		}
		select {
		case <-ctx.Done():
			return
		case <-a.changed:
		case <-timer.C:
			a.mu.Lock()
			a.next = time.Time{}
			a.mu.Unlock()
			ring()
		}
	}
}
