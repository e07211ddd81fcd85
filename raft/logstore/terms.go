package logstore

import (
	"slices"
	"sort"

	"github.com/flotilla-kv/flotilla/raft"
)

// termLedger keeps the terms of a log's entries in memory, sorted by index. Raft compares logs by their terms, so the
// terms must be known even if an entry cannot be read.
type termLedger []termStart

// termStart says that the entries from its index up to the next termStart have
// the given term.
type termStart struct {
	index raft.Index
	term  raft.Term
}

// countThrough counts the elements at or before an index.
func (l termLedger) countThrough(index raft.Index) int {
	return sort.Search(len(l), func(i int) bool { return l[i].index > index })
}

// termAt returns the term of an entry that was added and not dropped.
func (l termLedger) termAt(index raft.Index) raft.Term { return l[l.countThrough(index)-1].term }

// add records the term of an entry. Entries can be added out of order: if an
// old entry was copied to the end of the log, Open replays it after entries
// with higher indexes.
func (l *termLedger) add(e *raft.Entry) {
	if n := l.countThrough(e.Index); n == 0 || (*l)[n-1].term != e.Term {
		*l = slices.Insert(*l, n, termStart{e.Index, e.Term})
	}
}

func (l *termLedger) dropFrom(index raft.Index) { *l = (*l)[:l.countThrough(index-1)] }

// dropThrough forgets the terms of the entries through index. It keeps the element that covers index+1.
func (l *termLedger) dropThrough(index raft.Index) { *l = (*l)[max(0, l.countThrough(index+1)-1):] }
