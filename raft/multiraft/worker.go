package multiraft

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

// worker owns the cores of its groups. Only its own goroutine calls its methods, except ask, run and
// requestStop. Others use its inbox.
type worker struct {
	h     *Host
	inbox *inbox
	pulse pulse
	spare turnInput // an empty input, whose memory the inbox reuses

	groups  map[raft.GroupID]*replica
	awake   []*replica // replicas that get ticks
	ticked  time.Time  // the time up to which ticks have been given
	excuses float64    // the part of a tick that is not excused yet; see excused

	now     time.Time  // of this turn
	touched []*replica // replicas that this turn advances
	again   []*replica // replicas that the next turn advances
	tracker changeTracker
	out     turnOutput

	unsynced int64 // bytes of writes that are not durable yet
	ending   sync.Once
	stop     chan struct{}
	stopped  chan struct{} // closed when every waiting caller has been answered
}

// turnOutput is what a turn sends and writes, for all groups together.
type turnOutput struct {
	messages map[raft.NodeID][]raft.Message
	nodes    []raft.NodeID // keys of messages, in the order of first use
	writes   []logstore.Write
	acks     []ack // for the inbox, when the writes are durable
}

func newWorker(h *Host) *worker {
	return &worker{
		h:       h,
		inbox:   newInbox(h.opts.Limits.InboxBytes),
		groups:  make(map[raft.GroupID]*replica),
		out:     turnOutput{messages: make(map[raft.NodeID][]raft.Message)},
		stop:    make(chan struct{}),
		stopped: make(chan struct{}),
	}
}

// sorted returns the worker's replicas, sorted by group.
func (w *worker) sorted() []*replica {
	return slices.SortedFunc(maps.Values(w.groups), func(a, b *replica) int { return cmp.Compare(a.key.Group, b.key.Group) })
}

// touch makes this turn advance r.
func (w *worker) touch(r *replica) {
	if !r.touched && r.phase == running {
		r.touched = true
		w.touched = append(w.touched, r)
	}
}

// setAwake adds r to the replicas that get ticks, or removes it.
func (w *worker) setAwake(r *replica, awake bool) {
	switch {
	case awake && r.awakeAt < 0:
		r.awakeAt = len(w.awake)
		w.awake = append(w.awake, r)
		r.idle = 0
	case !awake && r.awakeAt >= 0:
		last := w.awake[len(w.awake)-1]
		w.awake[r.awakeAt] = last
		last.awakeAt = r.awakeAt
		w.awake[len(w.awake)-1] = nil
		w.awake = w.awake[:len(w.awake)-1]
		r.awakeAt = -1
	}
}

// run runs fn in the worker, between steps of its cores, and waits for it. If it returns false, the
// worker has stopped, and fn has not run and never will. Never call it from a worker.
func (w *worker) run(fn func()) bool {
	if w.h.opts.Manual {
		w.now = w.h.now()
		fn()
		return true
	}
	done := make(chan struct{})
	if !w.inbox.call(func() { fn(); close(done) }) {
		return false
	}
	select {
	case <-done:
		return true
	case <-w.stopped:
	}
	select { // the last turn may have run fn
	case <-done:
		return true
	default:
		return false
	}
}

// ask runs question in the worker, between steps of its cores, and returns the answer. It returns
// false if the worker has stopped or is stuck, so that a node with a stuck worker can still report
// what is wrong. Never call it from a worker.
func ask[T any](w *worker, question func() T) (answer T, ok bool) {
	return askWithin(context.Background(), w, question)
}

// askWithin is ask, but also gives up when ctx is done.
func askWithin[T any](ctx context.Context, w *worker, question func() T) (answer T, ok bool) {
	if w.h.opts.Manual {
		w.now = w.h.now()
		return question(), true
	}
	answers := make(chan T, 1)
	if !w.inbox.call(func() { answers <- question() }) {
		return answer, false
	}
	timer := time.NewTimer(watchEvery)
	defer timer.Stop()
	for {
		select {
		case answer = <-answers:
			return answer, true
		case <-w.stopped:
			select { // the last turn may have answered
			case answer = <-answers:
				return answer, true
			default:
				return answer, false
			}
		case <-ctx.Done():
			return answer, false
		case <-timer.C:
			if w.h.silent() {
				return answer, false
			}
			timer.Reset(watchEvery)
		}
	}
}
