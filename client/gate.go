package client

import (
	"context"
	"sync"
)

// gate is a semaphore that limits the number and total size of the calls in progress. It admits waiters in FIFO order.
type gate struct {
	callsMax, bytesMax int

	// mu guards the fields below.
	mu           sync.Mutex
	calls, bytes int
	waiters      []*gateWaiter
	closed       bool
}

type gateWaiter struct {
	bytes int
	// done is closed when the call is admitted or the gate is closed.
	done chan struct{}
}

func newGate(callsMax, bytesMax int) *gate {
	return &gate{callsMax: callsMax, bytesMax: bytesMax}
}

// weight returns the size that is charged for a request. It is capped at the limit, so that an oversized request can
// still run alone.
func (g *gate) weight(bytes int) int { return min(bytes, g.bytesMax) }

// tryEnter admits a call if that is possible without waiting.
func (g *gate) tryEnter(bytes int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.waiters) == 0 && g.takeRoom(g.weight(bytes))
}

// takeRoom admits a call of the given weight if both limits allow it. The caller must hold mu.
func (g *gate) takeRoom(weight int) bool {
	if g.calls >= g.callsMax || g.bytes+weight > g.bytesMax {
		return false
	}
	g.calls++
	g.bytes += weight
	return true
}

// forceEnter admits a call even if the gate is full. It is for requests that must not wait: renewals of a Lock, the
// changes made by Redis commands, and steps that end a transaction. The calls that fill the gate may be waiting for them.
func (g *gate) forceEnter(bytes int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.calls++
	g.bytes += g.weight(bytes)
}

// wait blocks until the call is admitted. After an error, the caller must not call leave.
func (g *gate) wait(ctx context.Context, bytes int) error {
	g.mu.Lock()
	if g.closed {
		g.mu.Unlock()
		return ErrClosed
	}
	if len(g.waiters) == 0 && g.takeRoom(g.weight(bytes)) {
		g.mu.Unlock()
		return nil
	}
	w := &gateWaiter{bytes: bytes, done: make(chan struct{})}
	g.waiters = append(g.waiters, w)
	g.mu.Unlock()
	select {
	case <-w.done:
		return g.errIfClosed()
	case <-ctx.Done():
		return g.giveUp(ctx, w)
	}
}

func (g *gate) errIfClosed() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return ErrClosed
	}
	return nil
}

// giveUp removes a waiter whose context has ended. If it was admitted concurrently, giveUp releases its share.
func (g *gate) giveUp(ctx context.Context, w *gateWaiter) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, other := range g.waiters {
		if other == w {
			g.waiters = append(g.waiters[:i], g.waiters[i+1:]...)
			g.admitWaiters()
			return tooManyCallsError(ctx)
		}
	}
	if !g.closed {
		g.releaseRoom(w.bytes)
	}
	return tooManyCallsError(ctx)
}

func tooManyCallsError(ctx context.Context) error {
	return interruptedError(ctx.Err(), "too many calls of this client are in progress")
}

// leave releases the share of an admitted call.
func (g *gate) leave(bytes int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.releaseRoom(bytes)
}

func (g *gate) releaseRoom(bytes int) {
	g.calls--
	g.bytes -= g.weight(bytes)
	g.admitWaiters()
}

func (g *gate) admitWaiters() {
	for len(g.waiters) > 0 && g.takeRoom(g.weight(g.waiters[0].bytes)) {
		close(g.waiters[0].done)
		g.waiters = g.waiters[1:]
	}
}

// close makes current and later calls of wait fail with ErrClosed.
func (g *gate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	for _, w := range g.waiters {
		close(w.done)
	}
	g.waiters = nil
}
