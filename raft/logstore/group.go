package logstore

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
)

// group is the in-memory index of one replica's log, whose entries are in files (segments) that all replicas share. Only the
// writer goroutine modifies it, in the order of the log. Readers take the lock.
type group struct {
	id raft.ReplicaKey
	// stale is true while Open replays a checkpoint that has not yet listed this replica.
	stale bool
	// unreadableThrough is the last index of the run on which a read failed most recently, or 0.
	unreadableThrough atomic.Uint64

	// mu guards the fields below.
	mu        sync.RWMutex
	record    Record
	hardState raft.HardState
	// begin identifies the entry just before the log. So the first entry has the
	// index begin.index+1.
	begin    logStart
	last     raft.Index
	lastTerm raft.Term
	// tail holds the latest entries, without gaps. It may be empty.
	tail      []raft.Entry
	tailBytes int
	// runs says where the entries are in the files. It is ascending and has no
	// gaps.
	runs  []run
	sizes sizeLedger
	terms termLedger
	// memberships holds the indexes of the membership entries, ascending.
	memberships []raft.Index
}

// run locates one record of consecutive entries in a segment. The record may
// also hold entries that are no longer valid. Only those in first..last that
// have not been compacted are valid.
type run struct {
	first, last raft.Index
	segment     *segment
	// offset and bytes are the file offset and the length of the record's body.
	offset int64
	bytes  int32
}

func entryBytes(e raft.Entry) int { return len(e.Data) + entryOverheadBytes }

// check returns an error if the entries of w would leave a gap, or start
// before the first entry of the log.
func (g *group) check(w raft.Write) error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	begin, last := g.begin.index, g.last
	if w.Reset != nil {
		begin, last = w.Reset.Index, w.Reset.Index
	}
	for i, e := range w.Entries {
		first := w.Entries[0].Index
		switch {
		case i == 0 && e.Index <= begin:
			return &WriteError{ID: g.id, What: fmt.Sprintf("entry %d is before the first entry %d of the log", e.Index, begin+1)}
		case i == 0 && e.Index > last+1:
			return &WriteError{ID: g.id, What: fmt.Sprintf("entry %d leaves a gap after entry %d", e.Index, last)}
		case e.Index != first+raft.Index(i):
			return &WriteError{ID: g.id, What: fmt.Sprintf("entry %d follows entry %d", e.Index, first+raft.Index(i)-1)}
		}
	}
	return nil
}

// reset empties the log, which then continues after the snapshot that mark describes. It returns how many bytes
// were removed from the tail.
func (g *group) reset(mark raft.SnapshotMark) (freedBytes int) {
	freedBytes = g.tailBytes
	g.begin = logStart{index: mark.Index, term: mark.Term, mark: &mark}
	g.last, g.lastTerm = mark.Index, mark.Term
	g.tail, g.tailBytes = nil, 0
	g.sizes = sizeLedger{}
	g.terms = nil
	g.memberships = nil
	g.dropRuns(len(g.runs))
	return freedBytes
}

// dropRuns removes the first n runs.
func (g *group) dropRuns(n int) {
	for i := range n {
		g.runs[i].segment.liveBytes -= int64(g.runs[i].bytes)
		g.runs[i] = run{}
	}
	g.runs = g.runs[n:]
	if len(g.runs) == 0 {
		g.runs = nil
	}
}

// truncateRuns truncates the runs so that they end before index.
func (g *group) truncateRuns(index raft.Index) {
	for n := len(g.runs); n > 0 && g.runs[n-1].last >= index; n-- {
		r := &g.runs[n-1]
		// Keep the run if it has an entry before index that is not compacted.
		if r.first < index && index-1 > g.begin.index {
			r.last = index - 1
			return
		}
		r.segment.liveBytes -= int64(r.bytes)
		*r = run{}
		g.runs = g.runs[:n-1]
	}
}

// addRun adds the position of entries that follow the last run.
func (g *group) addRun(r run) {
	r.segment.liveBytes += int64(r.bytes)
	g.runs = append(g.runs, r)
}

// moveRun records that the valid entries of one run have been copied to r. During Open, the file of the old run may
// already be gone. In that case r is inserted as a new run.
func (g *group) moveRun(r run) {
	i, _ := slices.BinarySearchFunc(g.runs, r.first, func(old run, first raft.Index) int {
		if old.last < first {
			return -1
		}
		return 1
	})
	if i < len(g.runs) && g.runs[i].first <= r.last {
		g.runs[i].segment.liveBytes -= int64(g.runs[i].bytes)
		r.last = min(r.last, g.runs[i].last)
		g.runs[i] = r
	} else {
		g.runs = slices.Insert(g.runs, i, r)
	}
	r.segment.liveBytes += int64(r.bytes)
}

// truncate removes the entries from index on, and returns how many bytes were
// removed from the tail. It does not update lastTerm: the caller sets it,
// usually by appending.
func (g *group) truncate(index raft.Index) (freedBytes int) {
	g.sizes.dropFrom(index)
	g.terms.dropFrom(index)
	for n := len(g.memberships); n > 0 && g.memberships[n-1] >= index; n-- {
		g.memberships = g.memberships[:n-1]
	}
	g.last = index - 1
	g.truncateRuns(index)
	keep := len(g.tail)
	for keep > 0 && g.tail[keep-1].Index >= index {
		keep--
		freedBytes += entryBytes(g.tail[keep])
		g.tail[keep] = raft.Entry{}
	}
	g.tail = g.tail[:keep]
	g.tailBytes -= freedBytes
	return freedBytes
}

// append adds entries that follow g.last and are stored in the run r. It returns how many
// bytes were added to the tail.
func (g *group) append(entries []raft.Entry, r run) (addedBytes int) {
	for i := range entries {
		g.extend(&entries[i])
		addedBytes += entryBytes(entries[i])
	}
	g.addRun(r)
	g.tail = append(g.tail, entries...)
	g.tailBytes += addedBytes
	return addedBytes
}

// extend updates the state for an entry that follows g.last.
func (g *group) extend(e *raft.Entry) {
	g.sizes.add(e.Index, int64(entryBytes(*e)))
	g.terms.add(e)
	if e.Kind == raft.EntryMembership {
		g.memberships = append(g.memberships, e.Index)
	}
	g.last, g.lastTerm = e.Index, e.Term
}

// compactedThrough returns the start of a log that is compacted through the
// given index. The start keeps the membership m, unless its Epoch is 0.
func compactedThrough(index raft.Index, term raft.Term, m raft.Membership) logStart {
	start := logStart{index: index, term: term}
	if m.Epoch != 0 {
		start.mark = &raft.SnapshotMark{Index: index, Term: term, Membership: m}
	}
	return start
}

// compact removes the entries through start.index.
func (g *group) compact(start logStart) (freedBytes int) {
	g.begin = start
	g.sizes.dropThrough(start.index)
	g.terms.dropThrough(start.index)
	n := 0
	for n < len(g.runs) && g.runs[n].last <= start.index {
		n++
	}
	g.dropRuns(n)
	for len(g.memberships) > 0 && g.memberships[0] <= start.index {
		g.memberships = g.memberships[1:]
	}
	return g.evict(start.index)
}

// evict removes the entries through index from the tail.
func (g *group) evict(through raft.Index) (freedBytes int) {
	n := 0
	for n < len(g.tail) && g.tail[n].Index <= through {
		freedBytes += entryBytes(g.tail[n])
		g.tail[n] = raft.Entry{}
		n++
	}
	g.tail = g.tail[n:]
	if len(g.tail) == 0 {
		g.tail = nil
	}
	g.tailBytes -= freedBytes
	return freedBytes
}

// term returns the term of the entry at i.
func (g *group) term(i raft.Index) (raft.Term, error) {
	switch {
	case i < g.begin.index:
		return 0, raft.ErrCompacted
	case i > g.last:
		return 0, raft.ErrUnavailable
	case i == g.begin.index:
		return g.begin.term, nil
	}
	return g.terms.termAt(i), nil
}

// tailRunsMax limits the length of tailBudget.runs.
const tailRunsMax = 1 << 16

// tailBudget limits the total size of the tails, which cache the recent
// entries of each replica. Above the limit, it evicts the oldest entries. Only
// the writer uses it.
type tailBudget struct {
	limit, bytes int
	// runs is a queue, oldest first.
	runs []tailRun
}

// tailRun says that the entries through index last were added to g's tail together.
// Some may have been removed since.
type tailRun struct {
	g    *group
	last raft.Index
}

func (b *tailBudget) add(g *group, last raft.Index, bytes int) {
	b.bytes += bytes
	b.runs = append(b.runs, tailRun{g, last})
}

func (b *tailBudget) release(bytes int) { b.bytes -= bytes }

// enforce evicts the oldest entries until the budget is within b.limit and tailRunsMax.
func (b *tailBudget) enforce() {
	n := 0
	for n < len(b.runs) && (b.bytes > b.limit || len(b.runs)-n > tailRunsMax) {
		run := b.runs[n]
		run.g.mu.Lock()
		b.bytes -= run.g.evict(run.last)
		run.g.mu.Unlock()
		b.runs[n] = tailRun{}
		n++
	}
	b.runs = b.runs[n:]
}
