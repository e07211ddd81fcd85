package logstore

import "github.com/flotilla-kv/flotilla/raft"

// entryOverheadBytes is the approximate space that an entry takes in the log in addition to its data.
const entryOverheadBytes = 48

// sizeRunBytes is the resolution of a sizeLedger, which adds up the sizes of
// consecutive entries in sizeRuns of about this many bytes. If part of a
// sizeRun is removed, its entries are assumed to be of equal size.
const sizeRunBytes = 64 << 10

// sizeLedger tracks the approximate size of a log.
type sizeLedger struct {
	// runs is sorted by index and has no gaps.
	runs  []sizeRun
	total int64
}

type sizeRun struct {
	first, last raft.Index
	bytes       int64
}

func (l *sizeLedger) add(index raft.Index, bytes int64) { l.addRun(index, index, bytes) }

// addRun adds entries that follow the last run.
func (l *sizeLedger) addRun(first, last raft.Index, bytes int64) {
	l.total += bytes
	if n := len(l.runs); n > 0 && l.runs[n-1].bytes < sizeRunBytes {
		l.runs[n-1].last = last
		l.runs[n-1].bytes += bytes
		return
	}
	l.runs = append(l.runs, sizeRun{first: first, last: last, bytes: bytes})
}

// dropThrough removes the entries through index.
func (l *sizeLedger) dropThrough(index raft.Index) {
	for len(l.runs) > 0 && l.runs[0].first <= index {
		run := &l.runs[0]
		if run.last <= index {
			l.total -= run.bytes
			l.runs = l.runs[1:]
			continue
		}
		removedBytes := run.bytes * int64(index-run.first+1) / int64(run.last-run.first+1)
		run.first = index + 1
		run.bytes -= removedBytes
		l.total -= removedBytes
	}
	if len(l.runs) == 0 {
		l.runs = nil
	}
}

// dropFrom removes the entries from index on.
func (l *sizeLedger) dropFrom(index raft.Index) {
	for n := len(l.runs); n > 0 && l.runs[n-1].last >= index; n = len(l.runs) {
		run := &l.runs[n-1]
		if run.first >= index {
			l.total -= run.bytes
			l.runs = l.runs[:n-1]
			continue
		}
		removedBytes := run.bytes * int64(run.last-index+1) / int64(run.last-run.first+1)
		run.last = index - 1
		run.bytes -= removedBytes
		l.total -= removedBytes
	}
}
