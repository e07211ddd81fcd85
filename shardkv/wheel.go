package shardkv

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// wheelTick is the precision of deadlines. wheelSlots is how many ticks one revolution covers. Calls with more distant
// deadlines wait for further revolutions.
const (
	wheelTick  = 10 * time.Millisecond
	wheelSlots = 1024
)

// wheel is a timing wheel that calls expire for each call that has timed out. So a call
// needs no timer of its own. There is one list of calls for each tick, and one goroutine
// advances through the lists while there are any calls. A call that is answered leaves its
// list at once.
type wheel struct {
	expire func(*call)

	mu    sync.Mutex // mu guards the fields below, and the links of all calls in the wheel.
	slots [wheelSlots]*call
	// nextSlot is the next slot to expire.
	nextSlot  int
	callCount int
	// ticks counts the ticks so far. The wheel ticks only while it holds a call.
	ticks uint32
	// wake signals that the wheel is no longer empty.
	wake chan struct{}
}

// links is a call's position in the wheel.
type links struct {
	prev, next *call
	slot       int
	// revolutions is how many full revolutions remain before the call expires.
	revolutions int
	// addedAtTick is the value of wheel.ticks when the call was added.
	addedAtTick uint32
	isLinked    bool
}

func newWheel(expire func(*call)) *wheel { return &wheel{expire: expire, wake: make(chan struct{}, 1)} }

// add puts a call into the slot of its deadline, and removes it from its previous slot, if any.
func (w *wheel) add(c *call, timeout time.Duration) {
	w.mu.Lock()
	w.link(c, timeout)
	isFirst := w.callCount == 1
	w.mu.Unlock()
	if isFirst {
		wakeup.Send(w.wake)
	}
}

// reschedule gives a new timeout to the calls that match. It calls the function match under the wheel's lock.
func (w *wheel) reschedule(timeout time.Duration, match func(*call) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.matching(match) {
		addedAtTick := c.addedAtTick
		w.link(c, timeout)
		c.addedAtTick = addedAtTick
	}
}

// find returns the calls that match. It calls the function match under the wheel's lock.
func (w *wheel) find(match func(*call) bool) []*call {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.matching(match)
}

func (w *wheel) matching(match func(*call) bool) []*call {
	var matching []*call
	for _, c := range &w.slots {
		for ; c != nil; c = c.next {
			if match(c) {
				matching = append(matching, c)
			}
		}
	}
	return matching
}

func (w *wheel) link(c *call, timeout time.Duration) {
	timeoutTicks := max(1, int(timeout/wheelTick))
	w.unlink(c)
	c.links = links{
		slot:        (w.nextSlot + (timeoutTicks-1)%wheelSlots) % wheelSlots,
		revolutions: (timeoutTicks - 1) / wheelSlots,
		addedAtTick: w.ticks,
		isLinked:    true,
	}
	c.next = w.slots[c.slot]
	if c.next != nil {
		c.next.prev = c
	}
	w.slots[c.slot] = c
	w.callCount++
}

// remove takes a call out of the wheel, if it is in it. It reports whether the call was in the wheel,
// and the wheel has not ticked since the call was added.
func (w *wheel) remove(c *call) (wasWithinTick bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	wasWithinTick = c.isLinked && c.addedAtTick == w.ticks
	w.unlink(c)
	return wasWithinTick
}

func (w *wheel) unlink(c *call) {
	if !c.isLinked {
		return
	}
	if c.prev != nil {
		c.prev.next = c.next
	} else {
		w.slots[c.slot] = c.next
	}
	if c.next != nil {
		c.next.prev = c.prev
	}
	c.links = links{}
	w.callCount--
}

// run turns the wheel until ctx ends. An empty wheel stands still.
func (w *wheel) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		}
		if !w.runUntilEmpty(ctx) {
			return
		}
	}
}

// runUntilEmpty turns the wheel until it is empty. It returns false if ctx has ended.
func (w *wheel) runUntilEmpty(ctx context.Context) bool {
	tick := time.NewTicker(wheelTick)
	defer tick.Stop()
	for hasCalls := true; hasCalls; {
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
		hasCalls = w.expireSlot()
	}
	return true
}

// expireSlot expires the calls in the next slot, and reports whether any calls remain.
func (w *wheel) expireSlot() (hasCalls bool) {
	w.mu.Lock()
	var expired []*call
	for c := w.slots[w.nextSlot]; c != nil; {
		next := c.next
		if c.revolutions > 0 {
			c.revolutions--
		} else {
			w.unlink(c)
			expired = append(expired, c)
		}
		c = next
	}
	w.nextSlot = (w.nextSlot + 1) % wheelSlots
	w.ticks++
	hasCalls = w.callCount > 0
	w.mu.Unlock()
	for _, c := range expired {
		w.expire(c)
	}
	return hasCalls
}
