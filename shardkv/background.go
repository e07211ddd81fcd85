package shardkv

import (
	"sync"
	"sync/atomic"
	"time"
)

// background runs functions that read the store for long, one after another. A move has at most two of
// them at a time, a Settle order has one, and so has the size of a group. Each returns soon after the
// server's context has ended.
type background struct {
	running sync.WaitGroup
	queued  atomic.Int64 // by runAndWait

	mu     sync.Mutex // guards what follows
	closed bool
	// last is closed when the latest function has returned. It is nil before the first one.
	last chan struct{}
}

// run runs a function later. If background is closed, it runs the function at once.
func (b *background) run(f func()) {
	b.mu.Lock()
	closed := b.closed
	if !closed {
		before, done := b.last, make(chan struct{})
		b.last = done
		b.running.Go(func() {
			defer close(done)
			if before != nil {
				<-before
			}
			f()
		})
	}
	b.mu.Unlock()
	if closed {
		f()
	}
}

// runAndWait is run, but waits some time for the function, unless that is behind another one.
func (b *background) runAndWait(most time.Duration, f func()) {
	first, done := b.queued.Add(1) == 1, make(chan struct{})
	b.run(func() {
		f()
		b.queued.Add(-1)
		close(done)
	})
	if first {
		select {
		case <-done:
		case <-time.After(most):
		}
	}
}

// close waits for all functions.
func (b *background) close() {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.running.Wait()
}
