package partition

import (
	"container/list"
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
)

// workerLease is a worker's lease as its callers see it.
type workerLease struct {
	set    string
	worker Member
	token  uint64

	// isLost is true once the table lists the lease as lost. It stays false if the worker leaves in order. Setting it
	// requires mu.
	isLost atomic.Bool

	mu sync.Mutex
	// attempts has the *attempt of each call that uses the worker's connection, the newest first.
	attempts list.List
}

// add makes the loss of the lease cancel an attempt, until the caller calls the result.
func (l *workerLease) add(a *attempt) (remove func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isLost.Load() {
		a.abort(l)
	}
	element := l.attempts.PushFront(a)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.attempts.Remove(element)
	}
}

// lose cancels the attempts, the newest first. Those may be waiting for a free stream. If an older attempt freed its
// stream earlier, one of them would be sent to the lost worker, and could no longer go to the next owner.
func (l *workerLease) lose() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isLost.Store(true)
	for e := l.attempts.Front(); e != nil; e = e.Next() {
		e.Value.(*attempt).abort(l)
	}
}

func (l *workerLease) lostError() error {
	return &codedError{codes.Unavailable, fmt.Errorf("worker %q of set %q: %w", l.worker.Name, l.set, ErrWorkerLost)}
}
