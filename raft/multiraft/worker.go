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

// worker is an event loop that owns the Raft cores of some of the host's groups. In each iteration, a turn, it feeds them
// their input, and batches their messages and log writes. Only its own goroutine may call its methods, except for run,
// requestStop and changeApplied. Other goroutines send it work through its inbox, or with the function ask.
type worker struct {
	h        *Host
	inbox    *inbox
	activity activity
	// spare holds the empty buffers that the next turn swaps into the inbox.
	spare turnInput

	groups map[raft.GroupID]*replica
	// awake lists the replicas that receive ticks.
	awake []*replica
	// tickedThrough is the time up to which ticks have been delivered.
	tickedThrough time.Time
	// excusedFraction is the fraction of a tick that worker.excusedTicks carries over to its next call. Excused ticks
	// do not count towards timeouts.
	excusedFraction float64

	// now is the time at which the current turn began.
	now time.Time
	// touched lists the replicas that have work in the current turn.
	touched []*replica
	// unfinished lists the replicas that have work left for the next turn.
	unfinished []*replica
	heldReads  heldReads
	tracker    changeTracker
	out        turnOutput

	// unsynced is the size of the log writes that are not yet durable.
	unsynced int64
	stopOnce sync.Once
	stop     chan struct{}
	// stopped is closed when the worker has stopped and has answered all waiting callers.
	stopped chan struct{}
}

// turnOutput is what a turn sends and writes, for all groups together.
type turnOutput struct {
	messages map[raft.NodeID][]raft.Message
	// nodes lists the receivers of the messages, in the order in which each got its first message.
	nodes  []raft.NodeID
	writes []logstore.Write
	// acks are delivered to the inbox when the writes are durable.
	acks []ack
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

// touch schedules r to be processed in the current turn.
func (w *worker) touch(r *replica) {
	if !r.touched && r.phase == running {
		r.touched = true
		w.touched = append(w.touched, r)
	}
}

// setAwake adds r to the replicas that get ticks, or removes it.
func (w *worker) setAwake(r *replica, awake bool) {
	switch {
	case awake && r.awakeIndex < 0:
		r.awakeIndex = len(w.awake)
		w.awake = append(w.awake, r)
		r.idleTicks = 0
	case !awake && r.awakeIndex >= 0:
		last := w.awake[len(w.awake)-1]
		w.awake[r.awakeIndex] = last
		last.awakeIndex = r.awakeIndex
		w.awake[len(w.awake)-1] = nil
		w.awake = w.awake[:len(w.awake)-1]
		r.awakeIndex = -1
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
	call := func() {
		fn()
		close(done)
	}
	if !w.inbox.call(call) {
		return false
	}
	select {
	case <-done:
		return true
	case <-w.stopped:
	}
	// The worker may have run fn just before it stopped.
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// ask runs the function query in the worker, between steps of its cores, and returns its result. It returns
// false if the worker has stopped or is stuck, so that a node with a stuck worker can still report
// what is wrong. Never call it from a worker.
func ask[T any](w *worker, query func() T) (answer T, ok bool) {
	return askWithin(context.Background(), w, query)
}

// askWithin is like ask, but also gives up when ctx is done.
func askWithin[T any](ctx context.Context, w *worker, query func() T) (answer T, ok bool) {
	if w.h.opts.Manual {
		w.now = w.h.now()
		return query(), true
	}
	answers := make(chan T, 1)
	if !w.inbox.call(func() { answers <- query() }) {
		return answer, false
	}
	timer := time.NewTimer(watchEvery)
	defer timer.Stop()
	for {
		select {
		case answer = <-answers:
			return answer, true
		case <-w.stopped:
			// The worker may have answered just before it stopped.
			select {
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
