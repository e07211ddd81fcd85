package client

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// transferFactor limits the wait for a large transfer to this multiple of the timeout.
const transferFactor = 30

// deadline is when a call times out, according to Options.Clock. The router enforces it, so a call needs no timer.
type deadline struct {
	expires time.Time
	// latest is the time up to which a large transfer may extend expires. It is zero if no extension is allowed.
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
	d := deadline{expires: c.options.Clock().Add(c.defaultTimeout()).Add(limits.ExtraTime(bytes))}
	// A client inside a node gets no extension, because the node's ports have their own time limits.
	if c.options.Dialer == Dialer(c.dialer) {
		d.latest = d.expires.Add(transferFactor * min(c.options.Timeout, time.Hour))
	}
	return d
}

// within returns the deadline, but at most a timeout from now. A timeout of 0 is none.
func (d deadline) within(now time.Time, timeoutMs uint32) deadline {
	if expires := now.Add(time.Duration(timeoutMs) * time.Millisecond); timeoutMs > 0 && expires.Before(d.expires) {
		return deadline{expires: expires}
	}
	return d
}

// withDefaultTimeout adds Options.Timeout to a context without a deadline. Do not use it for calls that may transfer a
// lot of data, because a context's deadline is never extended.
func (c *Client) withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.defaultTimeout())
}

func (c *Client) defaultTimeout() time.Duration { return cmp.Or(c.timeout, c.options.Timeout) }

// whileReceiving calls the function wait with a context that Options.Timeout bounds. After a timeout it calls the
// function again, if a large message was still arriving.
func (c *Client) whileReceiving(ctx context.Context, wait func(context.Context) error) (err error) {
	for range transferFactor {
		longMessagesBefore := c.dialer.longMessages.Load()
		waitCtx, cancel := c.withDefaultTimeout(ctx)
		err = wait(waitCtx)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil || c.dialer.longMessages.Load() == longMessagesBefore {
			break
		}
	}
	return err
}
