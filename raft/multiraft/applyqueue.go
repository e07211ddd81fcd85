package multiraft

import (
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// applyQueue holds the entries that a replica has to apply. They are committed and durable. The core limits their size
// (Limits.UnappliedBytes). At most one applier (a goroutine of a pool) works on a replica at a time. Applying stops for four
// reasons: a pause, while another goroutine changes the state; a halt, after damaged data; a hold, at a log index that a
// repair has chosen; and close, which is final.
type applyQueue struct {
	// mu guards the fields below.
	mu sync.Mutex
	// idle is signaled when a batch or a pause ends.
	idle    sync.Cond
	entries []raft.Entry
	applied raft.Index
	stage   applyStage
	paused  bool
	closed  bool
	// halted is true from a failure on damaged data until the state is repaired.
	halted bool
	// stepThrough is set when a failed batch is retried. The entries through this index are applied one at a time.
	stepThrough raft.Index
	// holdWanted is true while a patch (a repair of unreadable key ranges) is running. Applying then stops at the next
	// checkpoint that this replica has requested: a log entry at which all replicas keep a view of their state.
	holdWanted bool
	// heldIndex is the index of the checkpoint at which applying has stopped, or 0.
	heldIndex raft.Index
}

// applyStage says whether an applier works on a replica.
type applyStage uint8

// These are the values of applyStage.
const (
	notScheduled applyStage = iota
	// scheduled means that the replica is queued in appliers.ready.
	scheduled
	applying
)

func (q *applyQueue) init(applied raft.Index) {
	q.idle.L = &q.mu
	q.applied = applied
}

// push queues entries. If an applier is already working on the replica, it picks them up. Otherwise they stay queued
// until the method start is called.
func (q *applyQueue) push(entries []raft.Entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 {
		q.entries = entries[:len(entries):len(entries)]
	} else {
		q.entries = append(q.entries, entries...)
	}
}

// start lets the queued entries be applied. It reports whether the caller must schedule the replica with
// appliers.schedule.
func (q *applyQueue) start() (schedule bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.claim()
}

// claim marks the replica as scheduled if it has work and is neither scheduled nor being applied. If it returns true,
// the caller must schedule the replica.
func (q *applyQueue) claim() bool {
	if q.stage != notScheduled || !q.mayApply() {
		return false
	}
	q.stage = scheduled
	return true
}

func (q *applyQueue) mayApply() bool {
	return !q.paused && !q.closed && !q.halted && q.heldIndex == 0 && len(q.entries) > 0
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
	batch := q.entries[:n:n]
	q.entries = q.entries[n:]
	q.stage = applying
	return batch
}

// noteApplied records that the entries through index are applied, and that their batch is committed to the state store.
// It returns true if the queue is empty.
func (q *applyQueue) noteApplied(index raft.Index) (idle bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.applied = index
	return len(q.entries) == 0
}

// finishBatch ends the batch that nextBatch returned, and reports whether the caller must schedule the replica again. A
// failed batch closes the queue, unless the replica has halted to wait for a repair.
func (q *applyQueue) finishBatch(ok bool) (schedule bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !ok && !q.halted {
		q.closed = true
	}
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

// resume ends a pause, and reports whether the caller must schedule the replica.
func (q *applyQueue) resume() (schedule bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.paused = false
	q.idle.Broadcast()
	return q.claim()
}

// skipTo records that a snapshot at index has replaced the state. It drops the queued entries through
// index. It may be called only during a pause.
func (q *applyQueue) skipTo(index raft.Index) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.applied = index
	q.halted = false
	for len(q.entries) > 0 && q.entries[0].Index <= index {
		q.entries = q.entries[1:]
	}
}

// halt stops applying until skipTo is called.
func (q *applyQueue) halt() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.halted = true
}

// putBack returns a batch to the front of the queue after it has failed because of damaged data.
func (q *applyQueue) putBack(batch []raft.Entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.entries = slices.Concat(batch, q.entries)
}

// retryAfter ends the halt of a replica whose state is at index. The queued entries are then applied one at a time.
func (q *applyQueue) retryAfter(index raft.Index) {
	q.skipTo(index)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stepThrough = index + raft.Index(len(q.entries))
}

// isStepping reports whether entries are being applied one at a time.
func (q *applyQueue) isStepping() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.applied < q.stepThrough
}

// wantHold requests that applying stop at the next call to the method reachedHold. The method endHold cancels the
// request.
func (q *applyQueue) wantHold() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.holdWanted = true
}

// reachedHold is called after the replica has applied a checkpoint that it requested itself. It stops applying at that
// index if wantHold has been called.
func (q *applyQueue) reachedHold(index raft.Index) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.holdWanted {
		q.heldIndex = index
	}
}

// heldAt returns the index at which reachedHold has stopped the replica, or 0.
func (q *applyQueue) heldAt() raft.Index {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.heldIndex
}

// endHold lets the replica apply again, and reports whether the caller must schedule it.
func (q *applyQueue) endHold() (schedule bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.holdWanted = false
	q.heldIndex = 0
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

// close permanently stops applying. It waits for a running batch and for the end of a pause.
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
