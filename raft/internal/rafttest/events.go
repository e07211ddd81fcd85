package rafttest

// timeline holds the planned events, ordered by virtual time. Events of the same
// time keep the order in which they were planned.
type timeline struct {
	// now is the virtual time in milliseconds.
	now     int64
	lastSeq uint64
	heap    []event
}

type event struct {
	time   int64
	seq    uint64
	action func()
}

func (e *event) before(o *event) bool {
	if e.time != o.time {
		return e.time < o.time
	}
	return e.seq < o.seq
}

// after schedules a function to run delay milliseconds from now.
func (t *timeline) after(delay int64, action func()) {
	t.lastSeq++
	t.heap = append(t.heap, event{t.now + delay, t.lastSeq, action})
	for i := len(t.heap) - 1; i > 0; {
		parent := (i - 1) / 2
		if !t.heap[i].before(&t.heap[parent]) {
			break
		}
		t.heap[i], t.heap[parent] = t.heap[parent], t.heap[i]
		i = parent
	}
}

// next removes and returns the earliest event.
func (t *timeline) next() (event, bool) {
	if len(t.heap) == 0 {
		return event{}, false
	}
	first := t.heap[0]
	end := len(t.heap) - 1
	t.heap[0] = t.heap[end]
	t.heap[end] = event{}
	t.heap = t.heap[:end]
	for i := 0; ; {
		least := i
		for child := 2*i + 1; child <= 2*i+2 && child < end; child++ {
			if t.heap[child].before(&t.heap[least]) {
				least = child
			}
		}
		if least == i {
			break
		}
		t.heap[i], t.heap[least] = t.heap[least], t.heap[i]
		i = least
	}
	return first, true
}
