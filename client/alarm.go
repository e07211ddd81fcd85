package client

import (
	"context"
	"sync"
	"time"
)

// alarm calls the router's Tick when it is due. It may do so too early.
type alarm struct {
	mu   sync.Mutex // guards at
	at   time.Time  // of the next call; zero: none
	poke chan struct{}
}

func newAlarm() *alarm { return &alarm{poke: make(chan struct{}, 1)} }

// set moves the next call forward to at, if it is later than that. A zero time has no effect.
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
