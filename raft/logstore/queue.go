package logstore

import (
	"runtime"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// request is a unit of work for the writer. It has either writes to append, or a control function, which the writer
// calls to change the store's metadata.
type request struct {
	writes  []Write
	control func(*turn) error
	bytes   int
	done    func(error)
}

// queue holds the requests that the writer has not taken yet. push blocks while
// more than limit bytes are queued.
type queue struct {
	limit int

	// mu guards the fields below.
	mu sync.Mutex
	// notEmpty is signaled when work is queued or the queue ends.
	notEmpty sync.Cond
	// notFull is signaled when requests are taken or the queue ends.
	notFull  sync.Cond
	requests []request
	// compact holds the furthest pending compaction of each replica.
	compact map[raft.ReplicaKey]logStart
	bytes   int
	// ended is the error that push returns once the queue has ended.
	ended error
}

func newQueue(limit int) *queue {
	q := &queue{limit: limit, compact: map[raft.ReplicaKey]logStart{}}
	q.notEmpty.L = &q.mu
	q.notFull.L = &q.mu
	return q
}

// push queues r and waits for room if necessary. If it returns an error, r was
// not queued.
func (q *queue) push(r request) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.ended == nil && q.bytes > q.limit {
		q.notFull.Wait()
	}
	if q.ended != nil {
		return q.ended
	}
	q.requests = append(q.requests, r)
	q.bytes += r.bytes
	q.notEmpty.Signal()
	return nil
}

// pushCompact queues a compaction, after which the log of id starts after b.
func (q *queue) pushCompact(id raft.ReplicaKey, b logStart) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ended == nil && q.compact[id].index < b.index {
		q.compact[id] = b
		q.notEmpty.Signal()
	}
}

// take waits for work, and returns all pending compactions and the oldest requests up to maxBytes. The first request
// may exceed that limit. ok is false when the queue has ended and is empty.
func (q *queue) take(maxBytes int) (requests []request, compact map[raft.ReplicaKey]logStart, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.requests) == 0 && len(q.compact) == 0 {
		if q.ended != nil {
			return nil, nil, false
		}
		q.notEmpty.Wait()
	}
	q.mu.Unlock()
	// Yield, so that goroutines that are about to append can still join this frame. The acknowledgements of the last
	// frame often wake such goroutines.
	runtime.Gosched()
	q.mu.Lock()
	n, bytes := 0, 0
	for n < len(q.requests) && (n == 0 || bytes+q.requests[n].bytes <= maxBytes) {
		bytes += q.requests[n].bytes
		n++
	}
	requests = q.requests[:n:n]
	q.requests = q.requests[n:]
	if len(q.requests) == 0 {
		q.requests = nil
	}
	q.bytes -= bytes
	if len(q.compact) > 0 {
		compact = q.compact
		q.compact = map[raft.ReplicaKey]logStart{}
	}
	q.notFull.Broadcast()
	return requests, compact, true
}

// end makes push return err from now on; only the first call counts. Queued
// requests stay.
func (q *queue) end(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ended == nil {
		q.ended = err
	}
	q.notEmpty.Broadcast()
	q.notFull.Broadcast()
}

// drop removes and returns all queued requests. It is for a store that has
// failed.
func (q *queue) drop() []request {
	q.mu.Lock()
	defer q.mu.Unlock()
	requests := q.requests
	q.requests = nil
	q.bytes = 0
	q.compact = map[raft.ReplicaKey]logStart{}
	return requests
}
