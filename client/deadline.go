package client

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// transferFactor is the maximum number of timeouts for which the client waits during a large transfer.
const transferFactor = 30

// deadline is when a call times out, according to Options.Clock. The router enforces it, so a call needs no timer.
type deadline struct {
	expires time.Time
	// latest is how far a large transfer may extend the deadline; see routing.Call.DeadlineMax.
	latest time.Time
}

// deadlineOf returns the deadline of a context, or else the default one for requests of the given size.
func (c *Client) deadlineOf(ctx context.Context, bytes int) deadline {
	if expires, ok := ctx.Deadline(); ok {
		if c.hasCustomClock {
			remaining := time.Until(expires)
			expires = c.options.Clock().Add(remaining)
		}
		return deadline{expires: expires}
	}
	d := deadline{expires: c.options.Clock().Add(c.options.Timeout).Add(limits.ExtraTime(bytes))}
	// A client inside a node gets no extension, because the node's ports have their own time limits.
	if c.options.Dialer == Dialer(c.dialer) {
		d.latest = d.expires.Add(transferFactor * min(c.options.Timeout, time.Hour))
	}
	return d
}

// bounded adds Options.Timeout to a context without a deadline. Do not use it for calls that may transfer a lot of
// data.
func (c *Client) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.options.Timeout)
}

// whileReceiving calls the function wait with a context that Options.Timeout bounds. After a timeout it calls the
// function again, if a large message was still arriving.
func (c *Client) whileReceiving(ctx context.Context, wait func(context.Context) error) (err error) {
	for range transferFactor {
		before := c.dialer.longMessages.Load()
		waitCtx, cancel := c.bounded(ctx)
		err = wait(waitCtx)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil || c.dialer.longMessages.Load() == before {
			break
		}
	}
	return err
}
