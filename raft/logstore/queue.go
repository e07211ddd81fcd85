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
	// compactions holds the pending compactions: for each replica, the new start
	// of its log. Of several requests, the one with the highest index is kept.
	compactions map[raft.ReplicaKey]logStart
	bytes       int
	// endErr is the error that push returns once the queue has ended.
	endErr error
}

func newQueue(limit int) *queue {
	q := &queue{limit: limit, compactions: map[raft.ReplicaKey]logStart{}}
	q.notEmpty.L = &q.mu
	q.notFull.L = &q.mu
	return q
}

// push queues r and waits for room if necessary. If it returns an error, r was
// not queued.
func (q *queue) push(r request) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.endErr == nil && q.bytes > q.limit {
		q.notFull.Wait()
	}
	if q.endErr != nil {
		return q.endErr
	}
	q.requests = append(q.requests, r)
	q.bytes += r.bytes
	q.notEmpty.Signal()
	return nil
}

// pushCompact queues a compaction, which removes the entries of id through start.index.
func (q *queue) pushCompact(id raft.ReplicaKey, start logStart) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.endErr == nil && q.compactions[id].index < start.index {
		q.compactions[id] = start
		q.notEmpty.Signal()
	}
}

// take waits for work, and returns all pending compactions and the oldest requests up to maxBytes. The first request
// may exceed that limit. ok is false when the queue has ended and is empty.
func (q *queue) take(maxBytes int) (requests []request, compactions map[raft.ReplicaKey]logStart, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.requests) == 0 && len(q.compactions) == 0 {
		if q.endErr != nil {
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
	if len(q.compactions) > 0 {
		compactions = q.compactions
		q.compactions = map[raft.ReplicaKey]logStart{}
	}
	q.notFull.Broadcast()
	return requests, compactions, true
}

// end makes push return err from now on; later calls do not change that error. Queued
// requests stay.
func (q *queue) end(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.endErr == nil {
		q.endErr = err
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
	q.compactions = map[raft.ReplicaKey]logStart{}
	return requests
}
