package transport

import (
	"context"
	"sync"
	"time"
)

// bucket is a token bucket that limits bytes per second. It may go into debt: the caller takes all bytes at once and
// then waits until the debt is paid. So a single request can have any size.
type bucket struct {
	// mu guards the fields below.
	mu sync.Mutex
	// rate is in bytes per second. Zero or less means unlimited.
	rate       float64
	tokens     float64
	lastRefill time.Time
	// changed is closed and replaced when the rate changes.
	changed chan struct{}
}

// burstTime limits the tokens of an idle bucket to the amount that accrues in this time.
const burstTime = 100 * time.Millisecond

func newBucket(bytesPerSecond int) *bucket {
	b := &bucket{changed: make(chan struct{})}
	b.setRate(bytesPerSecond)
	return b
}

// setRate changes the rate. It cancels the debt, so that no caller keeps
// waiting for a time that was computed from the old rate.
func (b *bucket) setRate(bytesPerSecond int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if rate := float64(bytesPerSecond); rate != b.rate {
		b.rate = rate
		b.tokens = rate * burstTime.Seconds()
		close(b.changed)
		b.changed = make(chan struct{})
	}
}

// take takes n bytes and returns how long to wait before sending them. The caller should stop waiting if the returned
// channel is closed.
func (b *bucket) take(now time.Time, n int) (time.Duration, <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rate <= 0 {
		return 0, nil
	}
	b.refill(now)
	b.tokens -= float64(n)
	return time.Duration(max(0, -b.tokens) / b.rate * float64(time.Second)), b.changed
}

// chargedDebtMax limits the debt that the method charge causes, to the amount that accrues in this time.
const chargedDebtMax = 5 * time.Second

// charge takes n bytes for a caller that does not wait.
func (b *bucket) charge(now time.Time, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rate > 0 {
		b.refill(now)
		b.tokens = min(b.tokens, max(b.tokens-float64(n), -b.rate*chargedDebtMax.Seconds()))
	}
}

// refill adds the tokens that have accrued. The caller holds mu.
func (b *bucket) refill(now time.Time) {
	if !b.lastRefill.IsZero() {
		b.tokens = min(b.rate*burstTime.Seconds(), b.tokens+max(0, now.Sub(b.lastRefill).Seconds())*b.rate)
	}
	b.lastRefill = now
}

// wait returns when n bytes may be sent, or with the error of ctx.
func (b *bucket) wait(ctx context.Context, now time.Time, n int) error {
	if d, changed := b.take(now, n); d > 0 {
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}
