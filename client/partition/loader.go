package partition

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// loader times a worker's loads (calls of the application's function open). During start-up it also limits how many run at
// once, to a window that adapts to their speed. That saves work: the first worker of a set owns all partitions, but most
// pass to later workers before it has loaded them. holdings.mu guards it.
type loader struct {
	pace plan.Pace
	// longest is the time of the longest successful load.
	longest plan.Millis
	// running counts the calls of open that are in progress, and begun all that have begun.
	running, begun int

	// startUpEnd is half a TTL after the worker has got its first partition. No load waits beyond it.
	startUpEnd time.Time
	// queue has the partitions that wait for their turn, in order. It may also have some that no longer do.
	queue []int
	// waiting has a channel for each partition that waits. It is closed at the partition's turn.
	waiting map[int]chan struct{}
	// admitted has the partitions whose turn has come, and whose first attempt has not ended.
	admitted map[int]bool
}

// turn tells a partition when to begin its first load.
type turn struct {
	come <-chan struct{}
	// latest is when it begins anyway.
	latest time.Time
}

func (l *loader) enqueue(id int, ttl time.Duration) turn {
	if l.startUpEnd.IsZero() {
		l.startUpEnd, l.waiting, l.admitted = time.Now().Add(ttl/2), make(map[int]chan struct{}), make(map[int]bool)
	}
	if !time.Now().Before(l.startUpEnd) {
		l.queue = nil
		return turn{latest: l.startUpEnd}
	}
	l.queue, l.waiting[id] = append(l.queue, id), make(chan struct{})
	return turn{come: l.waiting[id], latest: l.startUpEnd}
}

// admit lets as many partitions load as the window holds.
func (l *loader) admit() {
	for window, _ := l.pace.Window(); len(l.queue) > 0 && len(l.admitted) < window; l.queue = l.queue[1:] {
		l.admitNow(l.queue[0])
	}
}

// admitNow lets a partition load, because a call needs it.
func (l *loader) admitNow(id int) {
	if come, isWaiting := l.waiting[id]; isWaiting {
		close(come)
		delete(l.waiting, id)
		l.admitted[id] = true
	}
}

// leave frees a partition's place in the queue or the window, if it has one.
func (l *loader) leave(id int) {
	delete(l.waiting, id)
	delete(l.admitted, id)
	l.admit()
}

// timing is a call of open that is in progress.
type timing struct {
	began time.Time
	// number is loader.begun after this load has begun. isFirst is true if no other was running then.
	number  int
	isFirst bool
}

func (l *loader) begin() timing {
	l.running++
	l.begun++
	return timing{began: time.Now(), number: l.begun, isFirst: l.running == 1}
}

// end records the end of a load, and returns its time.
func (l *loader) end(t timing, hasSucceeded bool, ttl time.Duration) time.Duration {
	l.running--
	took := time.Since(t.began)
	if hasSucceeded {
		l.longest = max(l.longest, plan.MillisOf(took), 1)
		l.pace.Loaded(took, t.isFirst && t.number == l.begun, nowMillis(), plan.MillisOf(ttl))
	}
	return took
}

func nowMillis() plan.Millis { return plan.Millis(time.Now().UnixMilli()) }
