package multiraft

import (
	"errors"

	"github.com/flotilla-kv/flotilla/raft"
)

// fail stops the host because it cannot continue safely: a store has failed, or a state machine has
// met an entry that it must not skip. It does not wait.
func (h *Host) fail(err error) { h.failAfter(func() error { return nil }, err) }

// fail records why the host stops. It returns false if the host has already failed or is closed.
func (l *lifecycle) fail(cause error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cause != nil || l.closed {
		return false
	}
	l.cause = cause
	return true
}

// failAfter is like fail, but calls the given function before OnFatal.
func (h *Host) failAfter(beforeOnFatal func() error, err error) {
	if !h.lifecycle.fail(err) {
		return
	}
	h.log.Error("fatal error, stopping all replicas", "err", err)
	for _, w := range h.workers {
		w.requestStop()
	}
	report := func() {
		err = errors.Join(err, beforeOnFatal())
		if h.opts.OnFatal != nil {
			h.opts.OnFatal(err)
		}
	}
	if h.opts.Manual {
		report()
	} else {
		go report()
	}
}

// requestStop stops the worker. It does not wait.
func (w *worker) requestStop() {
	w.stopOnce.Do(func() {
		close(w.stop)
		if w.h.opts.Manual {
			w.failPendingRequests()
		}
	})
}

// failPendingRequests fails all outstanding requests when the worker stops. It discards the functions in the inbox.
// Goroutines that wait in worker.run or in the function ask notice this because w.stopped is closed.
func (w *worker) failPendingRequests() {
	defer close(w.stopped)
	in := w.inbox.close()
	for i := range in.proposals {
		w.h.answer(in.proposals[i], Result{Err: ErrStopped})
	}
	for i := range in.reads {
		w.h.answerRead(in.reads[i], 0, ErrStopped)
	}
	for _, notify := range in.ifStopped {
		notify()
	}
	for _, r := range w.sorted() {
		r.close()
	}
}

// close stops the replica and answers everything that waits.
func (r *replica) close() {
	h := r.worker.h
	r.phase = gone
	// Without members, the replica's transfers to learners end.
	r.members.Store(new([]raft.Member))
	r.refuseQueued(ErrStopped)
	reads := append(r.queuedReads, r.indexRequests.drain()...)
	r.queuedReads = nil
	waiters, waitingReads := r.outcomes.drain()
	h.failWaiters(waiters, ErrUnknown)
	h.answerReads(append(reads, waitingReads...), 0, ErrStopped)
	r.changes.answer(ErrUnknown, func(jointChange) bool { return true })
	r.worker.setAwake(r, false)
}
