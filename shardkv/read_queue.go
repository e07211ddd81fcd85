package shardkv

import (
	"context"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// readQueue holds reads until a reader takes them, those of one group together. The host's
// limit on reads bounds it.
type readQueue struct {
	mu      sync.Mutex // guards what follows
	byGroup map[raft.GroupID][]*read
	order   []raft.GroupID // groups with reads, the longest waiting first
	closed  bool
	arrived chan struct{} // has an element if there are reads
}

// readBatchMax limits how many reads are answered from one view.
const readBatchMax = 512

func newReadQueue() *readQueue {
	return &readQueue{byGroup: make(map[raft.GroupID][]*read), arrived: make(chan struct{}, readers)}
}

// push queues a read. It returns false if the queue is closed.
func (q *readQueue) push(r *read) bool {
	q.mu.Lock()
	if q.closed {
		q.mu.Unlock()
		return false
	}
	waiting := q.byGroup[r.group.id]
	q.byGroup[r.group.id] = append(waiting, r)
	first := len(waiting) == 0
	if first {
		q.order = append(q.order, r.group.id)
	}
	q.mu.Unlock()
	if first {
		signal(q.arrived)
	}
	return true
}

// close closes the queue, and returns the reads that are left.
func (q *readQueue) close() (left []*read) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	for _, reads := range q.byGroup {
		left = append(left, reads...)
	}
	return left
}

// pop takes the reads of the group that has waited longest.
func (q *readQueue) pop() []*read {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.order) == 0 {
		return nil
	}
	id := q.order[0]
	q.order = q.order[1:]
	batch := q.byGroup[id]
	if len(batch) > readBatchMax {
		q.byGroup[id] = batch[readBatchMax:]
		q.order = append(q.order, id)
		return batch[:readBatchMax:readBatchMax]
	}
	delete(q.byGroup, id)
	return batch
}

// run answers reads until ctx ends.
func (q *readQueue) run(ctx context.Context, answer func([]*read)) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-q.arrived:
		}
		for batch := q.pop(); batch != nil; batch = q.pop() {
			answer(batch)
		}
	}
}
