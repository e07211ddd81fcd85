package multiraft

import (
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// applyQueue holds the entries that a replica has to apply. They are committed and durable. The
// core limits their size (Limits.UnappliedBytes). At most one applier works on a replica at a time.
type applyQueue struct {
	mu      sync.Mutex // guards all below
	idle    sync.Cond  // signalled when a batch or a pause ends
	entries []raft.Entry
	applied raft.Index
	stage   applyStage
	paused  bool
	closed  bool
	// halted is true from a failure on damaged data until the state is repaired.
	halted bool
	// stepThrough is the last index of the entries that are applied one by one, because their batch has failed.
	stepThrough raft.Index
	// holdWanted is true while a patch runs. The replica then stops at its next own checkpoint, whose index becomes held.
	holdWanted bool
	held       raft.Index
}

// applyStage says whether an applier works on a replica.
type applyStage uint8

const (
	notScheduled applyStage = iota
	scheduled               // in the pool's list
	applying
)

func (q *applyQueue) init(applied raft.Index) {
	q.idle.L = &q.mu
	q.applied = applied
}

// push queues entries. An applier that is at work takes them, otherwise they wait for start.
func (q *applyQueue) push(entries []raft.Entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 {
		q.entries = entries[:len(entries):len(entries)]
	} else {
		q.entries = append(q.entries, entries...)
	}
}

// start returns true if the caller has to put the replica into the pool.
func (q *applyQueue) start() (schedule bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.claim()
}

// claim reports whether the caller has to put the replica into the pool, and records that it is
// there.
func (q *applyQueue) claim() bool {
	if q.stage != notScheduled || !q.mayApply() {
		return false
	}
	q.stage = scheduled
	return true
}

func (q *applyQueue) mayApply() bool {
	return !q.paused && !q.closed && !q.halted && q.held == 0 && len(q.entries) > 0
}

// nextBatch takes entries of up to maxBytes, but at least one. A checkpoint ends the batch. nextBatch returns none if
// there is nothing to do.
func (q *applyQueue) nextBatch(maxBytes int) []raft.Entry {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.mayApply() {
		q.stage = notScheduled
		return nil
	}
	n, bytes := 0, 0
	for n < len(q.entries) && (n == 0 || bytes+len(q.entries[n].Data) <= maxBytes) {
		e := &q.entries[n]
		bytes += len(e.Data) + messageOverheadBytes
		n++
		if _, isCheckpoint := checkpointHolder(e); isCheckpoint || e.Index <= q.stepThrough {
			break
		}
	}
	taken := q.entries[:n:n]
	q.entries = q.entries[n:]
	q.stage = applying
	return taken
}

// noteApplied records that the entries through index are applied, and the batch is committed. It
// returns true if the queue is empty.
func (q *applyQueue) noteApplied(index raft.Index) (idle bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.applied = index
	return len(q.entries) == 0
}

// finishBatch ends the work that begin has started. If it returns true, the caller has to put the replica
// back into the pool. If the work has failed, the replica applies nothing any more, or nothing until
// jump if it has halted.
func (q *applyQueue) finishBatch(ok bool) (again bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = q.closed || !ok && !q.halted
	q.stage = notScheduled
	q.idle.Broadcast()
	return q.claim()
}

// pause stops applying. It waits for a running batch.
func (q *applyQueue) pause() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.paused = true
	for q.stage == applying {
		q.idle.Wait()
	}
}

// resume ends a pause. If it returns true, the caller has to put the replica into the pool.
func (q *applyQueue) resume() (schedule bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.paused = false
	q.idle.Broadcast()
	return q.claim()
}

// jump records that a snapshot at index has replaced the state. It drops the queued entries through
// index. It may be called only during a pause.
func (q *applyQueue) jump(index raft.Index) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.applied = index
	q.halted = false
	for len(q.entries) > 0 && q.entries[0].Index <= index {
		q.entries = q.entries[1:]
	}
}

// halt stops applying until jump.
func (q *applyQueue) halt() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.halted = true
}

// putBack returns a batch that has failed on damage to the queue.
func (q *applyQueue) putBack(batch []raft.Entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.entries = slices.Concat(batch, q.entries)
}

// retryAfter is jump for a halted replica that keeps its state. The queued entries are then applied one by one.
func (q *applyQueue) retryAfter(index raft.Index) {
	q.jump(index)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stepThrough = index + raft.Index(len(q.entries))
}

// isStepping reports whether the next entry has a batch of its own.
func (q *applyQueue) isStepping() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.applied < q.stepThrough
}

// wantHold makes the next reachedHold stop applying, until endHold.
func (q *applyQueue) wantHold() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.holdWanted = true
}

// reachedHold is called when the state has the index of a checkpoint that this replica has asked for.
func (q *applyQueue) reachedHold(index raft.Index) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.holdWanted {
		q.held = index
	}
}

// heldAt returns the index at which reachedHold has stopped the replica, or 0.
func (q *applyQueue) heldAt() raft.Index {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.held
}

// endHold lets the replica apply again. If it returns true, the caller has to put the replica into the pool.
func (q *applyQueue) endHold() (schedule bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.holdWanted = false
	q.held = 0
	return q.claim()
}

func (q *applyQueue) isClosed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.closed
}

func (q *applyQueue) hasHalted() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.halted
}

// close stops applying for good. It waits for a running batch and for the end of a pause.
func (q *applyQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.entries = nil
	for q.stage == applying || q.paused {
		q.idle.Wait()
	}
}

func (q *applyQueue) appliedIndex() raft.Index {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.applied
}
