package partition

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime/debug"
	"sync"
)

// callUser runs a function of the application as work on the partition, and returns a channel for its error. A panic
// becomes an error, so that one partition does not end the worker.
func (p *Partition) callUser(logger *slog.Logger, f func() error) <-chan error {
	result := make(chan error, 1)
	p.Go(func() {
		err := errors.New("the function has called runtime.Goexit")
		defer func() {
			if value := recover(); value != nil {
				err = fmt.Errorf("panic: %v", value)
				logger.Error("a function of the application has panicked", "partition", p.id, "panic", value, "stack", string(debug.Stack()))
			}
			result <- err
		}()
		err = f()
	})
	return result
}

// workCount counts the application's code that is running on a partition, so that a hand-over can wait for it. It is like
// sync.WaitGroup, but add may be called at any time.
type workCount struct {
	// mu guards the fields below.
	mu    sync.Mutex
	count int
	// waiter is closed when count falls to 0. It is nil unless somebody waits.
	waiter chan struct{}
	// calls counts the running calls of Worker.Do by their contexts, if those are distinctive. They are also in count.
	calls map[context.Context]int
}

// isDistinctive reports whether two calls with this context may be taken for nested ones. Unrelated calls share Background
// and TODO, and a context of an application's own type may be unfit for a map key.
func isDistinctive(ctx context.Context) bool {
	return ctx != context.Background() && ctx != context.TODO() && reflect.ValueOf(ctx).Comparable()
}

// addCall is like add, for a call of Worker.Do. It ends with callDone.
func (w *workCount) addCall(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
	if isDistinctive(ctx) {
		if w.calls == nil {
			w.calls = make(map[context.Context]int)
		}
		w.calls[ctx]++
	}
}

// addNestedCall is like addCall if a running call has the same context, and reports whether one has. So it never adds work
// after the count has fallen to 0.
func (w *workCount) addNestedCall(ctx context.Context) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !isDistinctive(ctx) || w.calls[ctx] == 0 {
		return false
	}
	w.count++
	w.calls[ctx]++
	return true
}

func (w *workCount) callDone(ctx context.Context) {
	if isDistinctive(ctx) {
		w.mu.Lock()
		w.calls[ctx]--
		if w.calls[ctx] == 0 {
			delete(w.calls, ctx)
		}
		w.mu.Unlock()
	}
	w.done()
}

func (w *workCount) add() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
}

func (w *workCount) done() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count--
	if w.count == 0 && w.waiter != nil {
		close(w.waiter)
		w.waiter = nil
	}
}

func (w *workCount) isIdle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count == 0
}

// idle returns a channel that is closed when the count is 0. Only one goroutine may wait at a time.
func (w *workCount) idle() <-chan struct{} {
	waiter := make(chan struct{})
	w.mu.Lock()
	w.count++
	w.waiter = waiter
	w.mu.Unlock()
	w.done()
	return waiter
}
