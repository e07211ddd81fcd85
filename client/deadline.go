package client

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// transferFactor limits how much longer than usual the client waits while much data arrives.
const transferFactor = 30

// deadline is when a call ends, as Options.Clock will show it. The router keeps it, which saves a timer.
type deadline struct {
	at time.Time
	// latest is routing.Call.DeadlineMax.
	latest time.Time
}

// deadlineOf returns the deadline of a context, or else the default one for requests of the given size.
func (c *Client) deadlineOf(ctx context.Context, bytes int) deadline {
	if at, given := ctx.Deadline(); given {
		if c.ownClock {
			left := time.Until(at)
			at = c.options.Clock().Add(left)
		}
		return deadline{at: at}
	}
	d := deadline{at: c.options.Clock().Add(c.options.Timeout).Add(limits.ExtraTime(bytes))}
	if c.options.Dialer == Dialer(c.dialer) { // The ports of a node have their own limits.
		d.latest = d.at.Add(transferFactor * min(c.options.Timeout, time.Hour))
	}
	return d
}

// bounded adds Options.Timeout to a context without a deadline. It is not for calls that may carry much data.
func (c *Client) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.options.Timeout)
}

// whileReceiving calls wait with a bounded context, and again if that has timed out while a long message was arriving.
func (c *Client) whileReceiving(ctx context.Context, wait func(context.Context) error) (err error) {
	for range transferFactor {
		before := c.dialer.longMessages.Load()
		period, cancel := c.bounded(ctx)
		err = wait(period)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil || c.dialer.longMessages.Load() == before {
			break
		}
	}
	return err
}
