package client

import (
	"context"
	"sync"
)

// gate limits the calls in progress and their total size. Waiting calls pass it in order.
type gate struct {
	callsMax, bytesMax int

	mu           sync.Mutex // guards the fields below
	calls, bytes int
	waiting      []*gateWaiter
	closed       bool
}

type gateWaiter struct {
	bytes int
	in    chan struct{} // closed when the call has passed, or the gate is closed
}

func newGate(callsMax, bytesMax int) *gate {
	return &gate{callsMax: callsMax, bytesMax: bytesMax}
}

// weight is the size that a request counts with. A request above the limit can pass, but
// only alone.
func (g *gate) weight(bytes int) int { return min(bytes, g.bytesMax) }

// try passes the gate if it can do so without waiting.
func (g *gate) try(bytes int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.waiting) == 0 && g.enter(g.weight(bytes))
}

func (g *gate) enter(weight int) bool {
	if g.calls >= g.callsMax || g.bytes+weight > g.bytesMax {
		return false
	}
	g.calls++
	g.bytes += weight
	return true
}

// pass passes the gate even if it is full. It is for renewals of locks, and for steps that end a
// transaction: the calls that fill the gate may be waiting for its locks.
func (g *gate) pass(bytes int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.calls++
	g.bytes += g.weight(bytes)
}

// wait passes the gate as soon as there is room. After an error, the caller has not passed.
func (g *gate) wait(ctx context.Context, bytes int) error {
	g.mu.Lock()
	if g.closed {
		g.mu.Unlock()
		return ErrClosed
	}
	if len(g.waiting) == 0 && g.enter(g.weight(bytes)) {
		g.mu.Unlock()
		return nil
	}
	w := &gateWaiter{bytes: bytes, in: make(chan struct{})}
	g.waiting = append(g.waiting, w)
	g.mu.Unlock()
	select {
	case <-w.in:
		return g.entered()
	case <-ctx.Done():
		return g.giveUp(ctx, w)
	}
}

func (g *gate) entered() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return ErrClosed
	}
	return nil
}

// giveUp leaves the queue. If the call has just passed, it leaves the gate again.
func (g *gate) giveUp(ctx context.Context, w *gateWaiter) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, other := range g.waiting {
		if other == w {
			g.waiting = append(g.waiting[:i], g.waiting[i+1:]...)
			g.admit()
			return tooMany(ctx)
		}
	}
	if !g.closed {
		g.exit(w.bytes)
	}
	return tooMany(ctx)
}

func tooMany(ctx context.Context) error {
	return interrupted(ctx.Err(), "too many calls of this client are in progress")
}

// leave ends a call that has passed.
func (g *gate) leave(bytes int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.exit(bytes)
}

func (g *gate) exit(bytes int) {
	g.calls--
	g.bytes -= g.weight(bytes)
	g.admit()
}

func (g *gate) admit() {
	for len(g.waiting) > 0 && g.enter(g.weight(g.waiting[0].bytes)) {
		close(g.waiting[0].in)
		g.waiting = g.waiting[1:]
	}
}

// close refuses the calls that wait and all later ones.
func (g *gate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	for _, w := range g.waiting {
		close(w.in)
	}
	g.waiting = nil
}
