package client

import (
	"context"
	"sync"
	"time"
)

// alarm calls the router's Tick when it is due. It may also fire early, which is harmless.
type alarm struct {
	// mu guards at.
	mu sync.Mutex
	// at is when the alarm fires next, or zero if it is not set.
	at   time.Time
	poke chan struct{}
}

func newAlarm() *alarm { return &alarm{poke: make(chan struct{}, 1)} }

// set makes the alarm fire no later than at. A zero time has no effect.
func (a *alarm) set(at time.Time) {
	if at.IsZero() {
		return
	}
	a.mu.Lock()
	sooner := a.at.IsZero() || at.Before(a.at)
	if sooner {
		a.at = at
	}
	a.mu.Unlock()
	if sooner {
		poke(a.poke)
	}
}

// run calls ring at the times that were set, until ctx ends. ring sets the next time.
func (a *alarm) run(ctx context.Context, clock func() time.Time, ring func()) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		a.mu.Lock()
		at := a.at
		a.mu.Unlock()
		if at.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(at.Sub(clock()))
		}
		select {
		case <-ctx.Done():
			return
		case <-a.poke:
		case <-timer.C:
			a.mu.Lock()
			a.at = time.Time{}
			a.mu.Unlock()
			ring()
		}
	}
}
