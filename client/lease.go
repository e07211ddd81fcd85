package client

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	leaseTTLDefault = 10 * time.Second
	leaseTTLMin     = 100 * time.Millisecond
)

func checkLeaseTTL(ttl time.Duration) error {
	if ttl < leaseTTLMin {
		return fmt.Errorf("%w: the TTL is %v, the minimum is %v", ErrInvalid, ttl, leaseTTLMin)
	}
	return nil
}

// lease is the time in which a Lock or an Owner is held. It renews a record with a TTL in the cluster, and ends before
// that record can expire.
type lease struct {
	client *Client
	ttl    time.Duration
	// errLapsed and errClosed are the causes for a missed renewal and for Client.Close.
	errLapsed, errClosed error
	// ctx is cancelled when the lease ends, with a cause that matches ErrNotHeld.
	ctx context.Context
	end context.CancelCauseFunc

	// mu guards the fields below.
	mu sync.Mutex
	// renewedAt is when the last successful write of the record was sent. The TTL starts later, so this errs on the safe
	// side.
	renewedAt time.Time
	// renewErr is the error of the last renewal, or nil.
	renewErr error
}

// begin starts the renewals, after the record has been written. The lease's context has the values of ctx.
func (t *lease) begin(ctx context.Context, renew func() error) {
	t.ctx, t.end = context.WithCancelCause(context.WithoutCancel(ctx))
	if !t.client.goBackground(func() { t.keepAlive(renew) }) {
		t.end(t.errClosed)
	}
}

// leaseContext is the context of a lease. It checks the clock, because timers are late after the process was paused.
type leaseContext struct {
	context.Context
	lease *lease
}

// Done implements context.Context.
func (c leaseContext) Done() <-chan struct{} {
	c.lease.checkExpiry()
	return c.Context.Done()
}

// Err implements context.Context.
func (c leaseContext) Err() error {
	c.lease.checkExpiry()
	return c.Context.Err()
}

// cause returns why the lease has ended, or nil.
func (t *lease) cause() error {
	t.checkExpiry()
	return context.Cause(t.ctx)
}

// checkExpiry returns how long the lease lasts without a renewal. It ends the lease if that time is up.
func (t *lease) checkExpiry() time.Duration {
	now := t.client.options.Clock()
	t.mu.Lock()
	// The monotonic clock may stop while the machine sleeps, and the wall clock may be set back.
	age := max(now.Sub(t.renewedAt), now.Round(0).Sub(t.renewedAt))
	t.mu.Unlock()
	remaining := t.ttl - t.ttl/5 - age
	switch {
	case t.client.ctx.Err() != nil:
		t.end(t.errClosed)
	case remaining <= 0:
		t.lapse()
	}
	return remaining
}

// lapse ends the lease because it was not renewed in time.
func (t *lease) lapse() {
	t.mu.Lock()
	renewErr := t.renewErr
	t.mu.Unlock()
	if renewErr == nil {
		t.end(t.errLapsed)
		return
	}
	// Do not wrap renewErr. A caller would take an error such as ErrUnknownOutcome for that of its own write.
	t.end(fmt.Errorf("%w: %v", t.errLapsed, renewErr))
}

// recordRenewal records the result of a renewal that was sent at the given time.
func (t *lease) recordRenewal(sentAt time.Time, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.renewErr = err
	if err == nil {
		t.renewedAt = sentAt
	}
}

// keepAlive renews the record until the lease ends.
func (t *lease) keepAlive(renew func() error) {
	stopWatchingClose := context.AfterFunc(t.client.ctx, func() { t.end(t.errClosed) })
	defer stopWatchingClose()
	expiryTimer := time.AfterFunc(t.checkExpiry(), t.lapse)
	defer expiryTimer.Stop()
	period := t.ttl / 4
	for sentAt, failures := t.renewedAt, 0; ; {
		pause := period - t.client.options.Clock().Sub(sentAt)
		if failures > 0 {
			pause = min(period, lockPauses.Jittered(failures-1, t.client.options.Rand()))
		}
		if tick.Sleep(t.ctx, min(pause, period)) != nil || t.cause() != nil {
			return
		}
		sentAt = t.client.options.Clock()
		err := renew()
		t.recordRenewal(sentAt, err)
		if err != nil {
			failures++
			continue
		}
		failures = 0
		expiryTimer.Reset(t.checkExpiry())
	}
}
