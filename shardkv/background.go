package shardkv

import (
	"sync"
	"sync/atomic"
	"time"
)

// background runs long reads of the store, one after another. Its queue is bounded: a move
// has at most two functions in it, and a Settle order or a size estimate has one. Each
// function returns soon after the server's context has ended.
type background struct {
	running sync.WaitGroup
	// queued counts the unfinished functions of runAndWait.
	queued atomic.Int64

	mu     sync.Mutex // mu guards the fields below.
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

// runAndWait is like run, but waits for f up to the given time. It does not wait if f is
// queued behind another function.
func (b *background) runAndWait(timeout time.Duration, f func()) {
	first, done := b.queued.Add(1) == 1, make(chan struct{})
	b.run(func() {
		f()
		b.queued.Add(-1)
		close(done)
	})
	if first {
		select {
		case <-done:
		case <-time.After(timeout):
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
