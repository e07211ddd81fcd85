package sim

import (
	"container/heap"
	"iter"
	"slices"
	"time"
)

// event is a scheduled action. Events with the same time run in the order in
// which they were scheduled.
type event struct {
	at     time.Duration
	seq    uint64
	action func()
}

type eventQueue struct {
	heap eventHeap
	seq  uint64
}

func (q *eventQueue) push(at time.Duration, action func()) {
	q.seq++
	heap.Push(&q.heap, event{at: at, seq: q.seq, action: action})
}

func (q *eventQueue) pop() (event, bool) {
	if len(q.heap) == 0 {
		return event{}, false
	}
	return heap.Pop(&q.heap).(event), true
}

type eventHeap []event

func (h eventHeap) Len() int { return len(h) }
func (h eventHeap) Less(i, j int) bool {
	if h[i].at != h[j].at {
		return h[i].at < h[j].at
	}
	return h[i].seq < h[j].seq
}
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *eventHeap) Push(x any)   { *h = append(*h, x.(event)) }
func (h *eventHeap) Pop() any {
	old := *h
	last := old[len(old)-1]
	old[len(old)-1] = event{}
	*h = old[:len(old)-1]
	return last
}

// task is a function that can block, such as a snapshot transfer. It runs as a
// coroutine, so it never runs concurrently with other code.
type task struct {
	yield func(time.Duration) bool
	next  func() (time.Duration, bool)
	stop  func()
}

// startTask runs f as a task. It calls the function afterStep each time that f blocks, and when f ends.
func (w *world) startTask(f func(), afterStep func()) {
	t := &task{}
	t.next, t.stop = iter.Pull(func(yield func(time.Duration) bool) {
		t.yield = yield
		f()
	})
	w.tasks = append(w.tasks, t)
	var step func()
	step = func() {
		outerTask := w.runningTask
		w.runningTask = t
		wait, unfinished := t.next()
		w.runningTask = outerTask
		if unfinished {
			w.after(wait, step)
		} else {
			w.tasks = slices.DeleteFunc(w.tasks, func(other *task) bool { return other == t })
		}
		afterStep()
	}
	w.after(0, step)
}

// wait suspends the current task. It returns false if the simulation has ended.
func (w *world) wait(d time.Duration) bool { return w.runningTask != nil && w.runningTask.yield(d) }
