package raft

import "sort"

// entryOverhead is added to the size of each entry's data in all byte limits, so
// that empty commands count too.
const entryOverhead = 32

// maxTailBytes limits the size of the entries in memory. Above this limit, the
// durable entries are dropped from memory, and are read through the LogReader
// when needed. Entries that are not yet durable always stay in memory, because
// there is no other copy.
const maxTailBytes = 8 << 20

// raftLog is the log as the core sees it. The older, durable part is read through
// a LogReader. The tail is in memory: all entries that are not yet durable, and
// durable ones that have not been handed out for applying.
//
//	base        tailFrom                          last
//	  |  durable, |  in memory                      |
//	  |  in the   |  ... durable ... written ...    |
//	  |  store    |                                 |
//
// The tail shares its entries with messages, writes and Ready.Committed.
// Therefore no slot of the tail is ever overwritten.
type raftLog struct {
	stable LogReader

	// base is the index just before the first entry. It comes from the stored log at startup, and later from the last
	// installed snapshot.
	base     Index
	baseTerm Term

	tail []Entry
	// tailFrom is the index of tail[0], or last+1 if the tail is empty.
	tailFrom  Index
	tailBytes int

	last     Index
	lastTerm Term
	// All entries in [lastTermFrom, last] have lastTerm. This answers most
	// questions about terms without reading the store.
	lastTermFrom Index
	// lastFingerprint caches the fingerprint at the end of the log. It may cover no entry.
	lastFingerprint fingerprint

	// written is the last index that has been handed to the driver in a Write.
	written Index
	// durable is the index through which the log on disk matches this log.
	durable Index
	// commit is the paper's commitIndex (figure 2).
	commit Index
}

// openLog initializes the log from the store. All stored entries are durable.
func openLog(stable LogReader) (raftLog, error) {
	l := raftLog{stable: stable, base: stable.FirstIndex() - 1, last: stable.LastIndex()}
	var err error
	if l.base > 0 {
		l.baseTerm, err = stable.Term(l.base)
		if err != nil {
			return l, err
		}
	}
	if l.last > l.base {
		l.lastTerm, err = stable.Term(l.last)
		if err != nil {
			return l, err
		}
	} else {
		l.last, l.lastTerm = l.base, l.baseTerm
	}
	l.lastTermFrom = l.last
	l.tailFrom = l.last + 1
	l.written = l.last
	l.durable = l.last
	return l, nil
}

// firstIndex is the index of the first entry that can still be read.
func (l *raftLog) firstIndex() Index {
	return max(l.base+1, min(l.stable.FirstIndex(), l.tailFrom))
}

// term returns the term of the entry at i. It returns ErrCompacted for an index
// before the log and ErrUnavailable for one after it.
func (l *raftLog) term(i Index) (Term, error) {
	switch {
	case i > l.last:
		return 0, ErrUnavailable
	case i >= l.lastTermFrom:
		return l.lastTerm, nil
	case i >= l.tailFrom:
		return l.tail[i-l.tailFrom].Term, nil
	case i == l.base:
		return l.baseTerm, nil
	case i < l.base:
		return 0, ErrCompacted
	}
	return l.stable.Term(i)
}

// matches reports whether the entry at i has term t.
func (l *raftLog) matches(i Index, t Term) bool {
	term, err := l.term(i)
	return err == nil && term == t
}

// isUpToDate compares another log with this one (section 5.4.1): the log with the
// later last term is more up-to-date; if the terms are equal, the longer log is.
func (l *raftLog) isUpToDate(lastIndex Index, lastTerm Term) bool {
	if lastTerm != l.lastTerm {
		return lastTerm > l.lastTerm
	}
	return lastIndex >= l.last
}

// entries returns entries from [lo, hi): at least one, and more only as long as
// they fit into maxBytes. The slice is shared and must not be modified.
func (l *raftLog) entries(lo, hi Index, maxBytes int) ([]Entry, error) {
	if lo <= l.base {
		return nil, ErrCompacted
	}
	if lo < l.tailFrom {
		return l.stable.Entries(lo, min(hi, l.tailFrom), maxBytes)
	}
	from, to := lo-l.tailFrom, hi-l.tailFrom
	return limitBytes(l.tail[from:to:to], maxBytes), nil
}

// limitBytes cuts es to maxBytes, but keeps at least one entry.
func limitBytes(es []Entry, maxBytes int) []Entry {
	total := 0
	for i := range es {
		total += entryBytes(&es[i])
		if total > maxBytes && i > 0 {
			return es[:i:i]
		}
	}
	return es
}

// append adds entries at the end. The caller has checked that they continue the
// log.
func (l *raftLog) append(es ...Entry) {
	for i := range es {
		if es[i].Term != l.lastTerm {
			l.lastTerm = es[i].Term
			l.lastTermFrom = es[i].Index
		}
		l.last = es[i].Index
		l.tailBytes += entryBytes(&es[i])
	}
	l.tail = append(l.tail, es...)
	l.lastFingerprint = l.lastFingerprint.after(es)
}

// truncate removes all entries after index last. lastTerm is the term of the entry at last.
func (l *raftLog) truncate(last Index, lastTerm Term) {
	if last < l.commit {
		panicInvariant("log is truncated to %d, below commitIndex %d", last, l.commit)
	}
	if keep := int(last+1) - int(l.tailFrom); keep > 0 {
		for i := range l.tail[keep:] {
			l.tailBytes -= entryBytes(&l.tail[keep+i])
		}
		// Cut the capacity too: appended entries must not overwrite those that
		// messages and writes still share.
		l.tail = l.tail[:keep:keep]
	} else {
		l.tail = nil
		l.tailFrom = last + 1
		l.tailBytes = 0
	}
	if last < l.lastTermFrom {
		l.lastTermFrom = last
	}
	l.last, l.lastTerm = last, lastTerm
	l.lastFingerprint = fingerprint{}
	l.written = min(l.written, last)
	l.durable = min(l.durable, last)
}

// reset empties the log and makes it continue after base. Nothing counts as
// durable until the write with this reset is durable.
func (l *raftLog) reset(base Index, term Term) {
	l.base, l.baseTerm = base, term
	l.tail = nil
	l.tailFrom = base + 1
	l.tailBytes = 0
	l.last = base
	l.lastTerm = term
	l.lastTermFrom = base
	l.lastFingerprint = fingerprint{}
	l.written = base
	l.durable = 0
	l.commit = max(l.commit, base)
}

// unwritten returns the entries that no write has handed out yet.
func (l *raftLog) unwritten() []Entry {
	if l.written >= l.last {
		return nil
	}
	from := l.written + 1 - l.tailFrom
	return l.tail[from:len(l.tail):len(l.tail)]
}

// trimTail drops the durable entries through index handedOut from memory. If the tail exceeds maxTailBytes, it drops
// all durable entries.
func (l *raftLog) trimTail(handedOut Index) {
	through := min(l.durable, handedOut)
	if l.tailBytes > maxTailBytes {
		through = l.durable
	}
	if through < l.tailFrom {
		return
	}
	n := int(through - l.tailFrom + 1)
	for i := range l.tail[:n] {
		l.tailBytes -= entryBytes(&l.tail[i])
	}
	l.tail = l.tail[n:]
	l.tailFrom = through + 1
	if len(l.tail) == 0 {
		l.tail = nil
	}
}

// firstOfTerm returns the first index in (lo, hi] that has term t, which is the
// term of hi. It uses binary search, because terms never decrease along a log.
func (l *raftLog) firstOfTerm(lo, hi Index, t Term) Index {
	n := sort.Search(int(hi-lo), func(n int) bool {
		term, err := l.term(lo + 1 + Index(n))
		return err == nil && term >= t
	})
	return lo + 1 + Index(n)
}

// lastNotAbove returns the last index in [lo, hi] whose term is at most t, or
// lo-1 if there is none.
func (l *raftLog) lastNotAbove(lo, hi Index, t Term) Index {
	n := sort.Search(int(hi+1-lo), func(n int) bool {
		term, err := l.term(lo + Index(n))
		return err == nil && term > t
	})
	return lo + Index(n) - 1
}

func entryBytes(e *Entry) int { return len(e.Data) + entryOverhead }
