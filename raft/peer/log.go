package peer

import (
	"slices"
	"sort"

	"github.com/flotilla-kv/flotilla/raft"
)

// memoryLog is a peer's log. It serves the core as its raft.LogReader, and
// keeps the encoded form for the persister. It also translates between log
// indexes and command numbers, which differ because no-op entries have no
// command number:
//
//	index      base  base+1  base+2  base+3
//	entry        |   no-op   put     put
//	command      7     -       8       9
//
// Slices of entries and their data are shared with the core and never modified.
type memoryLog struct {
	// base is the index just before the first entry.
	base     raft.Index
	baseTerm raft.Term
	// baseCommands is the number of commands through base.
	baseCommands int

	entries []raft.Entry
	// noops lists the indexes of the no-op entries in ascending order.
	noops   []raft.Index
	encoded encodedEntries
}

// FirstIndex implements raft.LogReader.
func (l *memoryLog) FirstIndex() raft.Index { return l.base + 1 }

// LastIndex implements raft.LogReader.
func (l *memoryLog) LastIndex() raft.Index { return l.base + raft.Index(len(l.entries)) }

// Term implements raft.LogReader.
func (l *memoryLog) Term(i raft.Index) (raft.Term, error) {
	switch {
	case i < l.base:
		return 0, raft.ErrCompacted
	case i == l.base:
		return l.baseTerm, nil
	case i > l.LastIndex():
		return 0, raft.ErrUnavailable
	}
	return l.entries[i-l.base-1].Term, nil
}

// Entries implements raft.LogReader.
func (l *memoryLog) Entries(lo, hi raft.Index, maxBytes int) ([]raft.Entry, error) {
	switch {
	case lo <= l.base:
		return nil, raft.ErrCompacted
	case hi > l.LastIndex()+1 || lo >= hi:
		return nil, raft.ErrUnavailable
	}
	es := l.entries[lo-l.base-1 : hi-l.base-1 : hi-l.base-1]
	n, bytes := 1, len(es[0].Data)
	for n < len(es) && bytes+len(es[n].Data) <= maxBytes {
		bytes += len(es[n].Data)
		n++
	}
	return es[:n:n], nil
}

// lastTerm returns the term of the last entry.
func (l *memoryLog) lastTerm() raft.Term {
	if n := len(l.entries); n > 0 {
		return l.entries[n-1].Term
	}
	return l.baseTerm
}

// replace replaces everything from es[0].Index on with es.
func (l *memoryLog) replace(es []raft.Entry) {
	if len(es) == 0 {
		return
	}
	keep := int(es[0].Index - l.base - 1)
	if keep < len(l.entries) {
		l.entries = l.entries[:keep:keep]
		l.noops = l.noops[:l.noopsThrough(es[0].Index-1)]
		l.encoded.truncate(keep)
	}
	for i := range es {
		l.encoded.append(&es[i])
		l.entries = append(l.entries, es[i])
		if es[i].Kind != raft.EntryCommand {
			l.noops = append(l.noops, es[i].Index)
		}
	}
}

// compact removes the entries through i, which must be in the log.
func (l *memoryLog) compact(i raft.Index) {
	n := int(i - l.base)
	l.baseCommands = l.commandsThrough(i)
	l.baseTerm = l.entries[n-1].Term
	l.noops = slices.Clone(l.noops[l.noopsThrough(i):])
	l.entries = slices.Clone(l.entries[n:])
	l.encoded.drop(n)
	l.base = i
}

// reset empties the log. It continues after base.
func (l *memoryLog) reset(base raft.Index, term raft.Term, commands int) {
	*l = memoryLog{base: base, baseTerm: term, baseCommands: commands}
}

// noopsThrough counts the no-op entries in (base, i].
func (l *memoryLog) noopsThrough(i raft.Index) int {
	return sort.Search(len(l.noops), func(n int) bool { return l.noops[n] > i })
}

// commandsThrough counts the commands through i, which must be in [base,
// LastIndex].
func (l *memoryLog) commandsThrough(i raft.Index) int {
	return l.baseCommands + int(i-l.base) - l.noopsThrough(i)
}

// indexOf returns the log index of a command. It returns false if the command is
// not in this log.
func (l *memoryLog) indexOf(commandIndex int) (raft.Index, bool) {
	if commandIndex <= l.baseCommands || commandIndex > l.commandsThrough(l.LastIndex()) {
		return 0, false
	}
	n := sort.Search(len(l.entries), func(n int) bool {
		return l.commandsThrough(l.base+1+raft.Index(n)) >= commandIndex
	})
	return l.base + 1 + raft.Index(n), true
}
