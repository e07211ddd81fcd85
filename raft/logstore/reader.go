package logstore

import (
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// reader gives the Raft core access to a replica's log. Recent entries come
// from memory, older ones from the files.
type reader struct {
	store *Store
	g     *group
}

var _ raft.LogReader = reader{}

func (r reader) FirstIndex() raft.Index {
	r.g.mu.RLock()
	defer r.g.mu.RUnlock()
	return r.g.begin.index + 1
}

func (r reader) LastIndex() raft.Index {
	r.g.mu.RLock()
	defer r.g.mu.RUnlock()
	return r.g.last
}

func (r reader) Term(i raft.Index) (raft.Term, error) {
	r.g.mu.RLock()
	defer r.g.mu.RUnlock()
	return r.g.term(i)
}

func (r reader) Entries(lo, hi raft.Index, maxBytes int) ([]raft.Entry, error) {
	r.g.mu.RLock()
	entries, err := r.g.readTail(lo, hi, maxBytes)
	r.g.mu.RUnlock()
	if entries != nil || err != nil {
		return entries, err
	}
	return r.readStored(lo, hi, maxBytes)
}

// readTail returns entries from the tail, which is the cache of recent entries. It returns nil if lo is before the
// tail.
func (g *group) readTail(lo, hi raft.Index, maxBytes int) ([]raft.Entry, error) {
	switch {
	case lo <= g.begin.index:
		return nil, raft.ErrCompacted
	case hi <= lo || hi > g.last+1:
		return nil, raft.ErrUnavailable
	case len(g.tail) == 0 || lo < g.tail[0].Index:
		return nil, nil
	}
	cached := g.tail[lo-g.tail[0].Index : hi-g.tail[0].Index]
	return append([]raft.Entry(nil), cached[:countFitting(cached, maxBytes)]...), nil
}

// countFitting returns how many of the first entries have at most maxBytes of data in total.
// The result is at least 1.
func countFitting(entries []raft.Entry, maxBytes int) int {
	bytes := 0
	for n, e := range entries {
		bytes += len(e.Data)
		if n > 0 && bytes > maxBytes {
			return n
		}
	}
	return len(entries)
}

// readStored reads [lo, hi) from the files.
func (r reader) readStored(lo, hi raft.Index, maxBytes int) (entries []raft.Entry, err error) {
	for next, bytes := lo, 0; next < hi; {
		run, ok := r.borrow(next)
		if !ok {
			// The entry has been compacted or truncated in the meantime.
			break
		}
		runEntries, err := r.readBorrowed(run, next, min(hi-1, run.last))
		if err != nil {
			return nil, err
		}
		for _, e := range runEntries {
			bytes += len(e.Data)
			if len(entries) > 0 && bytes > maxBytes {
				return entries, nil
			}
			entries = append(entries, e)
		}
		next = run.last + 1
	}
	if len(entries) == 0 {
		return nil, r.missingError(lo)
	}
	return entries, nil
}

// borrow returns the run, that is, the location on disk, of the entry at
// index. The run's segment is not reused until the caller decrements
// segment.readers.
func (r reader) borrow(index raft.Index) (run, bool) {
	r.g.mu.RLock()
	defer r.g.mu.RUnlock()
	i, ok := r.g.findRun(index)
	if !ok || index <= r.g.begin.index {
		return run{}, false
	}
	borrowed := r.g.runs[i]
	borrowed.segment.readers.Add(1)
	return borrowed, true
}

// readBorrowed reads the entries lo..hi of a run that borrow has returned, and releases the run's segment.
func (r reader) readBorrowed(borrowed run, lo, hi raft.Index) ([]raft.Entry, error) {
	defer borrowed.segment.readers.Add(-1)
	entries, err := borrowed.read(r.g.id, lo, hi)
	if err != nil {
		err = fmt.Errorf("read log of group %d: %w", r.g.id.Group, err)
		r.g.unreadableThrough.Store(uint64(borrowed.last))
		r.store.readFailed(borrowed.segment, err)
	}
	return entries, err
}

// findRun returns the position in g.runs of the run that contains the entry at
// index.
func (g *group) findRun(index raft.Index) (int, bool) {
	return slices.BinarySearchFunc(g.runs, index, func(r run, index raft.Index) int {
		switch {
		case r.last < index:
			return -1
		case r.first > index:
			return 1
		}
		return 0
	})
}

// read reads the entries lo..hi of a run from its file. It returns an error if they are damaged.
func (r run) read(id raft.ReplicaKey, lo, hi raft.Index) ([]raft.Entry, error) {
	body := make([]byte, r.bytes)
	if _, err := r.segment.file.ReadAt(body, r.offset); err != nil {
		return nil, fmt.Errorf("%s at %d: %w", r.segment.name, r.offset, err)
	}
	record, err := decodeEntries(body)
	if err == nil && record.id != id {
		err = fmt.Errorf("found entries of group %d replica %d", record.id.Group, record.id.Replica)
	} else if err == nil && record.next > lo {
		err = fmt.Errorf("found entries from %d on instead of %d", record.next, lo)
	}
	entries := make([]raft.Entry, 0, hi-lo+1)
	for err == nil && record.next <= hi {
		var e raft.Entry
		if record.count == 0 {
			err = fmt.Errorf("entry %d is missing", record.next)
			break
		}
		e, err = record.take()
		if err == nil && e.Index >= lo {
			entries = append(entries, e)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%s at %d: %w", r.segment.name, r.offset, err)
	}
	return entries, nil
}

// missingError returns the reason why an entry is not stored: it was compacted in the
// meantime, or the caller asked for an entry that it had truncated.
func (r reader) missingError(i raft.Index) error {
	if i < r.FirstIndex() {
		return raft.ErrCompacted
	}
	return raft.ErrUnavailable
}

// memberships reads the log's membership entries.
func (r reader) memberships() ([]raft.IndexedMembership, error) {
	r.g.mu.RLock()
	indexes := slices.Clone(r.g.memberships)
	r.g.mu.RUnlock()
	var memberships []raft.IndexedMembership
	for _, i := range indexes {
		entries, err := r.Entries(i, i+1, 0)
		if errors.Is(err, raft.ErrCompacted) || errors.Is(err, raft.ErrUnavailable) {
			// The entry has been compacted or truncated in the meantime.
			continue
		}
		if err != nil {
			return nil, err
		}
		m, err := raft.DecodeMembership(entries[0].Data)
		if err != nil {
			return nil, fmt.Errorf("membership entry %d: %w", i, err)
		}
		memberships = append(memberships, raft.IndexedMembership{Index: i, Term: entries[0].Term, Membership: m})
	}
	return memberships, nil
}
