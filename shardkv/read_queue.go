package shardkv

import (
	"cmp"
	"context"
	"runtime"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// readQueue holds reads until a reader goroutine takes them, in batches by group. The
// queue needs no limit of its own, because the host limits the reads in progress.
type readQueue struct {
	// readerCount is the number of goroutines that take reads.
	readerCount int
	// diskSlots is a semaphore for the extra goroutines that answer reads while the disk is
	// slow.
	diskSlots chan struct{}

	mu      sync.Mutex // mu guards the fields below.
	byGroup map[raft.GroupID][]*read
	// waitingGroups lists the groups that have reads, the longest waiting first.
	waitingGroups []raft.GroupID
	closed        bool
	// arrived signals that there are reads.
	arrived chan struct{}
}

// readBatchMax limits how many reads are answered from one view.
const readBatchMax = 512

const (
	readersMin = 4
	// diskReadersPerCore limits the extra goroutines, per core, that answer reads while the disk is slow.
	diskReadersPerCore = 32
	// readerBytes is how much memory a reader goroutine may use for a response before it checks
	// whether the response fits in memory.
	readerBytes = 2 << 20
)

func newReadQueue(o Options) *readQueue {
	cores, readersWithinMemory := cmp.Or(o.Cores, runtime.GOMAXPROCS(0)), o.Gate.Share(16)/readerBytes
	readers := max(min(cores, readersWithinMemory/2), readersMin)
	return &readQueue{
		readerCount: readers,
		diskSlots:   make(chan struct{}, max(min(cores*diskReadersPerCore, readersWithinMemory-readers), 0)),
		byGroup:     make(map[raft.GroupID][]*read),
		arrived:     make(chan struct{}, readers),
	}
}

// answerInNewGoroutine answers reads of one group in a new goroutine, so that they do not delay other reads while
// they wait for the disk. It returns false if there are too many such goroutines, or if the server is stopping.
func (q *readQueue) answerInNewGoroutine(batch []*read) bool {
	select {
	case q.diskSlots <- struct{}{}:
	default:
		return false
	}
	return batch[0].group.server.runners.run(func() { // A stopping server never frees the slot, which is harmless.
		answerFromView(batch)
		<-q.diskSlots
	})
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
	isFirst := len(waiting) == 0
	if isFirst {
		q.waitingGroups = append(q.waitingGroups, r.group.id)
	}
	q.mu.Unlock()
	if isFirst {
		wakeup.Send(q.arrived)
	}
	return true
}

// close closes the queue, and returns the reads that are left.
func (q *readQueue) close() (remaining []*read) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	for _, reads := range q.byGroup {
		remaining = append(remaining, reads...)
	}
	return remaining
}

// pop takes the reads of the group that has waited longest.
func (q *readQueue) pop() []*read {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waitingGroups) == 0 {
		return nil
	}
	id := q.waitingGroups[0]
	q.waitingGroups = q.waitingGroups[1:]
	batch := q.byGroup[id]
	if len(batch) > readBatchMax {
		q.byGroup[id] = batch[readBatchMax:]
		q.waitingGroups = append(q.waitingGroups, id)
		wakeup.Send(q.arrived)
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
