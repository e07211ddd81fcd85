package shardkv

import (
	"sync"
	"sync/atomic"
	"time"
)

// background runs long reads of the store, one after another. Its queue needs no explicit limit: each shard
// move queues at most one function, and each call of Server.Settle, sample of usage, estimate of a group's size or
// recheck of its broken values queues one. Each function returns soon after the server's context has ended.
type background struct {
	running sync.WaitGroup
	// queued counts the unfinished functions of runAndWait.
	queued atomic.Int64

	mu     sync.Mutex // mu guards the fields below.
	closed bool
	// lastDone is closed when the latest function has returned. It is nil before the first one.
	lastDone chan struct{}
}

// run runs a function in a goroutine, after all earlier functions have returned. Once close has been called, it runs
// the function at once, in the caller's goroutine.
func (b *background) run(f func()) {
	b.mu.Lock()
	isClosed := b.closed
	if !isClosed {
		previousDone, done := b.lastDone, make(chan struct{})
		b.lastDone = done
		b.running.Go(func() {
			defer close(done)
			if previousDone != nil {
				<-previousDone
			}
			f()
		})
	}
	b.mu.Unlock()
	if isClosed {
		f()
	}
}

// runAndWait is like run, but waits until the function has returned or the timeout has passed. It does not
// wait at all if the function of an earlier runAndWait has not finished yet.
func (b *background) runAndWait(timeout time.Duration, f func()) {
	isFirst, done := b.queued.Add(1) == 1, make(chan struct{})
	b.run(func() {
		f()
		b.queued.Add(-1)
		close(done)
	})
	if isFirst {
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
