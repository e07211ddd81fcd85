package client

import (
	"slices"
	"sync"
	"time"
)

// turnKey names what Updates take turns on.
type turnKey struct {
	database int
	key      string
	// element is the field or member of a collection. Updates of different elements do not conflict.
	element string
}

// turnQueues is a table of in-process locks, with which the Update calls of one client take turns on contended keys instead
// of aborting each other. It has a queue for each key that has a holder or a waiter. The zero value is ready for use.
//
// A waiter gets all its keys at once, so a holder never waits here. Waiters start in the order of their arrival, but
// one that cannot start yet may be overtaken. That ends when it is the first in all its queues: then it has reserved
// its keys, and starts as soon as their holders have left.
type turnQueues struct {
	// mu guards queues, and all that can be reached from it.
	mu     sync.Mutex
	queues map[turnKey]*turnQueue
}

type turnQueue struct {
	key     turnKey
	holder  *turn
	waiters []*turn
	// latePrefix is a number of leading waiters that are all late (see turn.isLate). The method first skips them, or
	// startNext would be quadratic.
	latePrefix int
}

// turn is one attempt's request for the locks on its keys. It is first a waiter in their queues, and then their holder.
type turn struct {
	// deadline is that of the attempt's requests, or zero.
	deadline time.Time
	// patience is how much longer the waiter lets slow holders delay it. At zero it stops waiting, and runs without locks.
	patience time.Duration
	// spansGroups is true if the attempt is expected to use several groups.
	spansGroups bool
	// ready is closed when the wait is over.
	ready chan struct{}

	// queues is nil after the turn has left.
	queues []*turnQueue
	// isLate is true once the deadline seems too close for an attempt. Such a waiter starts only if no other can.
	// Otherwise a long queue would give every turn to a caller that is about to time out.
	isLate bool
	// delayedBy is the last holder that has reduced patience.
	delayedBy *turn
}

// isHeld reports whether one of the keys has a holder.
func (qs *turnQueues) isHeld(keys []turnKey) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return slices.ContainsFunc(keys, func(key turnKey) bool {
		q := qs.queues[key]
		return q != nil && q.holder != nil
	})
}

// hasSpanningTurn reports whether a holder or waiter of one of the keys spans groups.
func (qs *turnQueues) hasSpanningTurn(keys []turnKey) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	spansGroups := func(t *turn) bool { return t != nil && t.spansGroups }
	return slices.ContainsFunc(keys, func(key turnKey) bool {
		q := qs.queues[key]
		return q != nil && (spansGroups(q.holder) || slices.ContainsFunc(q.waiters, spansGroups))
	})
}

// join adds a waiter to the queues of distinct keys. The caller must call leave later.
func (qs *turnQueues) join(t *turn, keys []turnKey) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if qs.queues == nil {
		qs.queues = make(map[turnKey]*turnQueue)
	}
	for _, key := range keys {
		q := qs.queues[key]
		if q == nil {
			q = &turnQueue{key: key}
			qs.queues[key] = q
		}
		q.waiters = append(q.waiters, t)
		t.queues = append(t.queues, q)
	}
	if t.canStart() {
		t.start()
	}
}

// leave removes a holder or a waiter, and starts the next ones. A holder passes the duration of its turn, and the part
// of it that counts against the patience of others. leave does nothing if t has already left.
func (qs *turnQueues) leave(t *turn, duration, delay time.Duration) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if t.queues == nil {
		return
	}
	affected := slices.Clone(t.queues)
	if t.queues[0].holder == t {
		affected = t.delayedQueues()
		for _, w := range t.charge(affected, duration, delay) {
			affected = append(affected, w.queues...)
			w.remove()
			close(w.ready)
		}
	}
	t.remove()
	for _, q := range affected {
		q.startNext()
		if q.holder == nil && len(q.waiters) == 0 {
			delete(qs.queues, q.key)
		}
	}
	if len(qs.queues) == 0 {
		qs.queues = nil // A map does not shrink.
	}
}

// delayedQueues returns the queues of a holder, and those that are reserved by a turn that waits for it.
func (t *turn) delayedQueues() []*turnQueue {
	queues := slices.Clone(t.queues)
	var reservers []*turn
	for _, q := range t.queues {
		if w := q.reserver(); w != nil && !slices.Contains(reservers, w) {
			reservers = append(reservers, w)
			queues = append(queues, w.queues...)
		}
	}
	return queues
}

// charge tells the waiters of some queues what a holder has cost them. It returns those that have no patience left.
func (t *turn) charge(queues []*turnQueue, duration, delay time.Duration) (impatient []*turn) {
	safeDeadline := time.Now().Add(2 * duration)
	t.delayedBy = nil // Otherwise a busy key would keep all its past turns in memory.
	for _, q := range queues {
		for _, w := range q.waiters {
			if w.delayedBy == t {
				continue
			}
			w.delayedBy = t
			if !w.deadline.IsZero() && w.deadline.Before(safeDeadline) {
				w.isLate = true
			}
			if w.patience -= delay; w.patience <= 0 {
				impatient = append(impatient, w)
			}
		}
	}
	return impatient
}

func (t *turn) canStart() bool {
	return !slices.ContainsFunc(t.queues, func(q *turnQueue) bool {
		if q.holder != nil {
			return true
		}
		w := q.reserver()
		return w != nil && w != t
	})
}

func (t *turn) start() {
	for _, q := range t.queues {
		q.removeWaiter(t)
		q.holder = t
	}
	close(t.ready)
}

func (t *turn) remove() {
	for _, q := range t.queues {
		if q.holder == t {
			q.holder = nil
		} else {
			q.removeWaiter(t)
		}
	}
	t.queues = nil
}

func (q *turnQueue) removeWaiter(t *turn) {
	i := slices.Index(q.waiters, t)
	q.waiters = slices.Delete(q.waiters, i, i+1)
	if i < q.latePrefix {
		q.latePrefix--
	}
}

// first returns the oldest waiter that is not late, or nil.
func (q *turnQueue) first() *turn {
	for ; q.latePrefix < len(q.waiters); q.latePrefix++ {
		if w := q.waiters[q.latePrefix]; !w.isLate {
			return w
		}
	}
	return nil
}

// reserver returns the waiter that has reserved the key, or nil.
func (q *turnQueue) reserver() *turn {
	w := q.first()
	if w == nil || slices.ContainsFunc(w.queues, func(other *turnQueue) bool { return other.first() != w }) {
		return nil
	}
	return w
}

// startNext starts the oldest waiter that can start. If all such waiters are late, it starts the newest.
func (q *turnQueue) startNext() {
	if q.holder != nil {
		return
	}
	var next *turn
	for _, w := range q.waiters {
		if w.canStart() {
			if next = w; !w.isLate {
				break
			}
		}
	}
	if next != nil {
		next.start()
	}
}
