package partition

import (
	"errors"
	"fmt"
	"log/slog"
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

// workCount is like sync.WaitGroup, but add may be called at any time.
type workCount struct {
	// mu guards the fields below.
	mu    sync.Mutex
	count int
	// waiter is closed when count falls to 0. It is nil unless somebody waits.
	waiter chan struct{}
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
