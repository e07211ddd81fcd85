package multiraft

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Result is the outcome of a proposal.
type Result struct {
	// Value is the state machine's result for the command, or nil after an error.
	Value any
	Index raft.Index
	Term  raft.Term
	// Err is nil or one of the errors of this package.
	Err error
	// Took is how long the entry took from its proposal until it was applied; 0 after an error.
	Took time.Duration
	// Applying is the part of Took that was spent applying the entry's batch.
	Applying time.Duration
}

// proposal is a command that is not answered yet.
type proposal struct {
	r       *replica
	command []byte
	done    func(Result)
	// size is the number of bytes charged by admission control, or 0 if the proposal is exempt.
	size int64
}

// waiter holds the proposals that wait for the entry with this index and term. Waiters with the same index and
// different terms are linked through next.
type waiter struct {
	index raft.Index
	term  raft.Term
	// since is when the entry was proposed.
	since     time.Time
	proposals []proposal
	next      *waiter
}

// readWaiter holds reads that wait until index is applied.
type readWaiter struct {
	index raft.Index
	reads []read
}

// outcomes has the proposals and reads that wait for a replica's applied index. The worker adds
// them, the applier resolves them. No callback is called under the lock.
type outcomes struct {
	// mu guards the fields below.
	mu      sync.Mutex
	applied raft.Index
	waiters map[raft.Index]*waiter
	// count is the number of proposals in waiters.
	count int
	reads []readWaiter
}

// add makes the proposals wait for the entry with this index and term.
func (o *outcomes) add(index raft.Index, term raft.Term, proposals []proposal, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.waiters == nil {
		o.waiters = make(map[raft.Index]*waiter)
	}
	o.waiters[index] = &waiter{index: index, term: term, since: now, proposals: proposals, next: o.waiters[index]}
	o.count += len(proposals)
}

// removeAt removes and returns the waiters for index.
func (o *outcomes) removeAt(index raft.Index) *waiter {
	o.mu.Lock()
	defer o.mu.Unlock()
	w := o.waiters[index]
	if w == nil {
		return nil
	}
	delete(o.waiters, index)
	for linked := w; linked != nil; linked = linked.next {
		o.count -= len(linked.proposals)
	}
	return w
}

// advance records that the entries through index are applied, and returns the reads that waited for
// them.
func (o *outcomes) advance(index raft.Index) (ready []read) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.applied = max(o.applied, index)
	kept := o.reads[:0]
	for _, w := range o.reads {
		if w.index <= o.applied {
			ready = append(ready, w.reads...)
		} else {
			kept = append(kept, w)
		}
	}
	clear(o.reads[len(kept):])
	o.reads = kept
	return ready
}

// addReads makes reads wait for index. It returns false if index is already applied.
func (o *outcomes) addReads(index raft.Index, reads []read) (mustWait bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if index <= o.applied {
		return false
	}
	o.reads = append(o.reads, readWaiter{index: index, reads: reads})
	return true
}

// skipTo records that a snapshot at index has been installed. It returns the waiters through index,
// whose outcome is unknown, and the reads that are ready.
func (o *outcomes) skipTo(index raft.Index) (unknown []*waiter, ready []read) {
	return o.remove(func(i raft.Index, _ *waiter) bool { return i <= index }), o.advance(index)
}

// expire removes and returns the waiters and reads that have waited since before the cutoff time.
func (o *outcomes) expire(cutoff time.Time) (unknown []*waiter, lateReads []read) {
	unknown = o.remove(func(_ raft.Index, w *waiter) bool { return w.since.Before(cutoff) })
	o.mu.Lock()
	defer o.mu.Unlock()
	kept := o.reads[:0]
	for _, w := range o.reads {
		var expired []read
		expired, w.reads = splitLate(w.reads, cutoff)
		lateReads = append(lateReads, expired...)
		if len(w.reads) > 0 {
			kept = append(kept, w)
		}
	}
	clear(o.reads[len(kept):])
	o.reads = kept
	return unknown, lateReads
}

// splitLate separates the reads that have waited since before the cutoff time from the others.
func splitLate(reads []read, cutoff time.Time) (late, kept []read) {
	for _, rd := range reads {
		if rd.since.Before(cutoff) {
			late = append(late, rd)
		} else {
			kept = append(kept, rd)
		}
	}
	return late, kept
}

// drain removes and returns everything that waits.
func (o *outcomes) drain() (unknown []*waiter, reads []read) {
	unknown = o.remove(func(raft.Index, *waiter) bool { return true })
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, w := range o.reads {
		reads = append(reads, w.reads...)
	}
	o.reads = nil
	return unknown, reads
}

// remove removes and returns the matching waiters, in log order. If several waiters share an index, the function match
// sees only the first, and its result applies to all.
func (o *outcomes) remove(match func(raft.Index, *waiter) bool) (removed []*waiter) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for index, w := range o.waiters {
		if !match(index, w) {
			continue
		}
		delete(o.waiters, index)
		for linked := w; linked != nil; linked = linked.next {
			o.count -= len(linked.proposals)
		}
		removed = append(removed, w)
	}
	slices.SortFunc(removed, func(a, b *waiter) int { return cmp.Compare(a.index, b.index) })
	return removed
}

// waiting returns the numbers of proposals and reads that are waiting.
func (o *outcomes) waiting() (proposals, reads int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, w := range o.reads {
		reads += len(w.reads)
	}
	return o.count, reads
}

// answer delivers the result of a proposal.
func (h *Host) answer(p proposal, res Result) {
	if p.size != 0 {
		p.r.inFlight.Add(-p.size)
		h.inFlight.Add(-p.size)
	}
	p.done(res)
}

func (h *Host) answerAll(w *waiter, res Result) {
	for i := range w.proposals {
		h.answer(w.proposals[i], res)
	}
}

// failWaiters answers proposals whose outcome is unknown, in the order of the log.
func (h *Host) failWaiters(waiters []*waiter, err error) {
	for _, head := range waiters {
		for w := head; w != nil; w = w.next {
			h.answerAll(w, Result{Err: err})
		}
	}
}

func (h *Host) answerRead(rd read, index raft.Index, err error) {
	h.reads.Add(-1)
	rd.done(index, err)
}

func (h *Host) answerReads(reads []read, index raft.Index, err error) {
	for i := range reads {
		h.answerRead(reads[i], index, err)
	}
}
