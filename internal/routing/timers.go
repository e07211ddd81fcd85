package routing

import "time"

// timer is when Tick has to look at a call.
type timer struct {
	dueAt time.Time
	// position is the call's index in the heap plus one, or 0 if the call is not in the heap.
	position int
}

// timers is a binary heap of calls by the time of their timer. It holds each call once,
// from Submit until the call is delivered.
type timers struct{ heap []*Call }

// set sets the timer of a call, and adds the call if it is not in the heap.
func (t *timers) set(c *Call, dueAt time.Time) {
	c.timer.dueAt = dueAt
	if c.timer.position == 0 {
		t.heap = append(t.heap, c)
		c.timer.position = len(t.heap)
	}
	t.siftDown(t.siftUp(c.timer.position - 1))
}

// remove removes a call, if it is in the heap.
func (t *timers) remove(c *Call) {
	if c.timer.position == 0 {
		return
	}
	index, last := c.timer.position-1, len(t.heap)-1
	t.swap(index, last)
	t.heap[last] = nil
	t.heap = t.heap[:last]
	c.timer.position = 0
	if index < last {
		t.siftDown(t.siftUp(index))
	}
}

// due returns a call whose time has come, nil if there is none. The call stays in the
// heap.
func (t *timers) due(now time.Time) *Call {
	if len(t.heap) == 0 || t.heap[0].timer.dueAt.After(now) {
		return nil
	}
	return t.heap[0]
}

// next is the earliest time in the heap, zero if the heap is empty.
func (t *timers) next() time.Time {
	if len(t.heap) == 0 {
		return time.Time{}
	}
	return t.heap[0].timer.dueAt
}

func (t *timers) swap(i, j int) {
	t.heap[i], t.heap[j] = t.heap[j], t.heap[i]
	t.heap[i].timer.position, t.heap[j].timer.position = i+1, j+1
}

func (t *timers) siftUp(i int) int {
	for i > 0 {
		parent := (i - 1) / 2
		if !t.heap[i].timer.dueAt.Before(t.heap[parent].timer.dueAt) {
			break
		}
		t.swap(i, parent)
		i = parent
	}
	return i
}

func (t *timers) siftDown(i int) {
	for {
		earliest := i
		for child := 2*i + 1; child <= 2*i+2 && child < len(t.heap); child++ {
			if t.heap[child].timer.dueAt.Before(t.heap[earliest].timer.dueAt) {
				earliest = child
			}
		}
		if earliest == i {
			return
		}
		t.swap(i, earliest)
		i = earliest
	}
}
