package logstore

import "github.com/flotilla-kv/flotilla/raft"

const (
	// moveBytesMax limits how much is copied in one turn of the writer, because copying delays the requests in that
	// turn.
	moveBytesMax = 1 << 20
	// slackSegments is the wasted space that is always tolerated. Entries are moved only if the files exceed twice the
	// size of the live entries plus this many segments.
	slackSegments = 4
)

// mover reclaims space in the log that all groups share. If the files (segments) are much larger than the entries that are
// still needed, it copies those of the oldest segment to the end of the log. Otherwise a few old entries of a quiet group
// would prevent the reuse of all later segments. Only the writer goroutine uses it.
type mover struct {
	source *segment
	// sourceNumber is the number that the segment source had when it was chosen. A
	// segment's number changes if its file is reused.
	sourceNumber uint64
	// remaining lists the runs (records of one replica's consecutive entries) that are still to be copied out of source.
	remaining []moveItem
}

type moveItem struct {
	g *group
	// first is the first index of the run to move.
	first raft.Index
}

// encode adds copies of some entries of the oldest segment to the writer's current batch of writes (the turn t).
func (m *mover) encode(s *Store, t *turn) {
	if s.files.used[0].damaged.Load() {
		return // The segment may have unreadable entries, which only Store.rescue can handle.
	}
	if m.source != s.files.used[0] || m.sourceNumber != m.source.header.number {
		// The chosen segment has been freed in the meantime.
		m.remaining = nil
	}
	if len(m.remaining) == 0 {
		m.choose(s)
	}
	for movedBytes := 0; len(m.remaining) > 0 && movedBytes < moveBytesMax && !m.source.damaged.Load(); m.remaining = m.remaining[1:] {
		movedBytes += m.move(s, t, m.remaining[0])
	}
}

// choose lists the runs of the oldest segment in m.remaining, if the files are
// much larger than the entries that are still needed.
func (m *mover) choose(s *Store) {
	sizeBytes, liveBytes := s.files.bytes()
	if len(s.files.used) < 2 || sizeBytes <= 2*liveBytes+slackSegments*s.files.maxSize {
		return
	}
	m.source = s.files.used[0]
	m.remaining = nil
	m.sourceNumber = m.source.header.number
	for _, g := range s.allGroups() {
		g.mu.RLock()
		for _, r := range g.runs {
			if r.segment == m.source {
				m.remaining = append(m.remaining, moveItem{g, r.first})
			}
		}
		g.mu.RUnlock()
	}
}

// move adds one run to the turn, if it is still valid, and returns its size.
func (m *mover) move(s *Store, t *turn, item moveItem) int {
	r, ok := item.validRun()
	if !ok || r.segment != m.source {
		return 0
	}
	entries, err := item.g.salvage(r)
	if err != nil {
		s.readFailed(r.segment, err)
		return 0
	}
	return s.encodeMove(t, item.g, entries)
}

// validRun returns the run without its compacted entries, or false if none of its entries is left.
func (item moveItem) validRun() (run, bool) {
	g := item.g
	g.mu.RLock()
	defer g.mu.RUnlock()
	i, ok := g.findRun(item.first)
	if !ok {
		return run{}, false
	}
	r := g.runs[i]
	r.first = max(r.first, g.begin.index+1)
	return r, true
}

// encodeMove adds a copy of the valid entries of a run to the turn, and returns its size.
func (s *Store) encodeMove(t *turn, g *group, entries []raft.Entry) int {
	first, last := entries[0].Index, entries[len(entries)-1].Index
	offset, length := s.frame.entries(recordMoved, g.id, entries)
	t.moved = append(t.moved, move{g, run{first: first, last: last, segment: s.files.active(), offset: t.frameOffset + int64(offset), bytes: int32(length)}})
	return length
}

// applyMove updates the position of a run.
func (g *group) applyMove(r run) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.moveRun(r)
}
