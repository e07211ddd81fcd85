// Package tick aligns the periodic work of a process. An idle server spends most of its CPU time on
// waking up. With aligned ticks, ten goroutines wake it up once instead of ten times.
package tick

import (
	"context"
	"time"
)

// origin is the origin of all ticks: the start of the process, rounded down to a minute. So nodes with synchronized
// clocks tick together, and pings arrive while a node is awake anyway. It has a monotonic reading, so later clock
// changes do not shift the ticks.
var origin = func() time.Time {
	now := time.Now()
	return now.Add(-now.Sub(now.Truncate(time.Minute)))
}()

// Ticker ticks at multiples of its interval, counted from origin. So the first tick comes
// after less than a full interval. The receiver must call ScheduleNext after each tick.
type Ticker struct {
	C        <-chan time.Time
	timer    *time.Timer
	interval time.Duration
}

// New starts a Ticker.
func New(interval time.Duration) *Ticker {
	t := &Ticker{timer: time.NewTimer(UntilNextTick(interval)), interval: interval}
	t.C = t.timer.C
	return t
}

// ScheduleNext schedules the next tick.
func (t *Ticker) ScheduleNext() { t.timer.Reset(UntilNextTick(t.interval)) }

// Stop stops the Ticker.
func (t *Ticker) Stop() { t.timer.Stop() }

// UntilNextTick returns the time until the next tick of a Ticker with this interval.
func UntilNextTick(interval time.Duration) time.Duration {
	return untilNext(time.Since(origin), interval)
}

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

// untilNext returns the time that remains until the elapsed time reaches the next multiple of the interval. The
// elapsed time may be negative, because the virtual time of a test may begin before the process.
func untilNext(elapsed, interval time.Duration) time.Duration {
	return interval - (elapsed%interval+interval)%interval
}
