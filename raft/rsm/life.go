package rsm

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
)

// life is what all goroutines of a host share: the signal to end, and the count of those that still
// use its parts.
type life struct {
	ctx     context.Context // done when the host ends. Its cause matches ErrClosed
	cancel  context.CancelCauseFunc
	leaving atomic.Bool // Close has begun

	mu     sync.RWMutex // guards closed, and adding to users
	closed bool         // wait was called
	users  sync.WaitGroup
}

// fail ends the host, because it cannot go on safely.
func (l *life) fail(err error) { l.cancel(fmt.Errorf("%w after a failure: %w", ErrClosed, err)) }

// err returns why the host has ended, or nil.
func (l *life) err() error { return context.Cause(l.ctx) }

// enter keeps the host's parts open until leave. It fails if they are being closed.
func (l *life) enter() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.closed {
		return l.err()
	}
	l.users.Add(1)
	return nil
}

func (l *life) leave() { l.users.Done() }

// spawn runs f in a goroutine between enter and leave. It returns false if enter fails.
func (l *life) spawn(f func()) bool {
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
func (l *life) wait() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.users.Wait()
}

// signal puts an element into wake, unless there is one.
func signal(wake chan struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}
