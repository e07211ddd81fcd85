package machine

import "github.com/flotilla-kv/flotilla/raft"

// sinceBytes limits the events that History.HasEventSince looks at. Beyond it, reading again is cheaper.
const sinceBytes = 64 << 10

// recentCommits tells where in the history the events after a log index begin.
type recentCommits struct {
	// marks is a ring with the latest commits that have events. The next one gets the position count%len(marks).
	marks [256]commitMark
	count int
	// knownSince is the index after which marks has all such commits, and after which no shard has changed its owner.
	knownSince raft.Index
}

type commitMark struct {
	// applied is the index at the end of the commit, and offset where its events begin.
	applied raft.Index
	offset  uint64
}

func (c *recentCommits) add(mark commitMark) {
	oldest := &c.marks[c.count%len(c.marks)]
	c.knownSince = max(c.knownSince, oldest.applied)
	*oldest = mark
	c.count++
}

// offsetSince returns where the events after an index begin. ok is false if they are not all kept, or too many. The caller
// must hold h.mu.
func (h *History) offsetSince(since raft.Index) (offset uint64, ok bool) {
	c := &h.commits
	offset = h.ring.end
	for i := c.count - 1; i >= max(c.count-len(c.marks), 0) && c.marks[i%len(c.marks)].applied > since; i-- {
		offset = c.marks[i%len(c.marks)].offset
	}
	return offset, since >= c.knownSince && offset >= h.ring.start && h.ring.end-offset <= sinceBytes && !h.closed
}

// ReachesBackTo reports whether HasEventSince could tell what has happened after an index.
func (h *History) ReachesBackTo(since raft.Index) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, ok := h.offsetSince(since)
	return ok
}

// HasEventSince reports whether the entries after the index since, up to at least the index applied, may have had a matching
// event. It also returns true if a shard may have come or gone, or if the history cannot tell.
func (h *History) HasEventSince(since, applied raft.Index, matches func(*Event) bool) bool {
	events, ok := h.copySince(since, applied)
	for ok {
		e, rest, isComplete := CutEvent(events)
		if !isComplete {
			return false
		}
		ok, events = !matches(&e), rest
	}
	return true
}

func (h *History) copySince(since, applied raft.Index) (events []byte, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	offset, ok := h.offsetSince(since)
	// A recovery can take a group back to a lower index.
	if !ok || since > applied || applied > h.applied {
		return nil, false
	}
	events = make([]byte, h.ring.end-offset)
	h.ring.get(offset, events)
	return events, true
}
