// Package tick aligns the periodic work of a process. An idle server spends most of its CPU time on
// waking up. With aligned ticks, ten goroutines wake it up once instead of ten times.
package tick

import (
	"context"
	"time"
)

// began is the origin of all ticks: the start of the process, rounded down to a minute. So nodes with synchronized
// clocks tick together, and pings arrive while a node is awake anyway. It has a monotonic reading, so later clock
// changes do not shift the ticks.
var began = func() time.Time {
	now := time.Now()
	return now.Add(-now.Sub(now.Truncate(time.Minute)))
}()

// Ticker ticks at multiples of its interval, so the first tick comes
// early. The receiver must call Again after each tick.
type Ticker struct {
	C     <-chan time.Time
	timer *time.Timer
	every time.Duration
}

// New starts a Ticker.
func New(every time.Duration) *Ticker {
	t := &Ticker{timer: time.NewTimer(Until(every)), every: every}
	t.C = t.timer.C
	return t
}

// Again schedules the next tick.
func (t *Ticker) Again() { t.timer.Reset(Until(t.every)) }

// Stop stops the Ticker.
func (t *Ticker) Stop() { t.timer.Stop() }

// Until returns the time until the next tick of a Ticker with this interval.
func Until(every time.Duration) time.Duration { return untilNext(time.Since(began), every) }

// Sleep waits for d. It returns the error of ctx if that ends first.
func Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// untilNext returns the time from now to the next multiple of every. now may be negative, because the virtual time of a
// test may begin before the process.
func untilNext(now, every time.Duration) time.Duration { return every - (now%every+every)%every }
