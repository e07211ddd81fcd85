// Package tick aligns the periodic work of a process. An idle server spends most of its CPU time on
// waking up. With aligned ticks, ten goroutines wake it up once instead of ten times.
package tick

import (
	"context"
	"time"
)

// began is the start of the process, from which the ticks are counted. It differs between the
// processes of a cluster, so that they do not all send at the same time.
var began = time.Now()

// Ticker ticks at multiples of its interval since the start of the process, so the first tick comes
// early. The receiver must call Again after each tick.
type Ticker struct {
	C     <-chan time.Time
	timer *time.Timer
	every time.Duration
}

// New starts a Ticker.
func New(every time.Duration) *Ticker {
	t := &Ticker{timer: time.NewTimer(untilNext(time.Since(began), every)), every: every}
	t.C = t.timer.C
	return t
}

// Again schedules the next tick.
func (t *Ticker) Again() { t.timer.Reset(untilNext(time.Since(began), t.every)) }

// Stop stops the Ticker.
func (t *Ticker) Stop() { t.timer.Stop() }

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

// untilNext also takes a negative time, because virtual time may begin before the process.
func untilNext(now, every time.Duration) time.Duration { return every - (now%every+every)%every }
