package rsm

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
)

// lifetime coordinates the shutdown of a host. It signals the end, and counts the goroutines that still use the host's
// components.
type lifetime struct {
	// ctx is canceled when the host ends. Its cause matches ErrClosed.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// leaving is true once Close has begun.
	leaving atomic.Bool

	// mu guards the field closed, and calls to users.Add.
	mu sync.RWMutex
	// closed is true once the method wait has been called.
	closed bool
	users  sync.WaitGroup
}

// fail ends the host, because it cannot go on safely.
func (l *lifetime) fail(err error) { l.cancel(fmt.Errorf("%w after a failure: %w", ErrClosed, err)) }

// err returns why the host has ended, or nil.
func (l *lifetime) err() error { return context.Cause(l.ctx) }

// enter keeps the host's components open until the caller calls the method leave. It fails if they are being closed.
func (l *lifetime) enter() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.closed {
		return l.err()
	}
	l.users.Add(1)
	return nil
}

func (l *lifetime) leave() { l.users.Done() }

// spawn runs f in a goroutine, and keeps the host's components open until f returns. It returns false if they are
// already being closed.
func (l *lifetime) spawn(f func()) bool {
	if l.enter() != nil {
		return false
	}
	go func() {
		defer l.leave()
		f()
	}()
	return true
}

// wait waits until all users have left. The host must have ended.
func (l *lifetime) wait() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.users.Wait()
}
