package statestore

import (
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// PinnedMemory adds up the memory that the store could free if some views were closed. A view keeps the write buffer of
// its replica and Pebble's memtables as they were when it was opened. That costs nothing until the store has written them
// out. Views of a similar age share this memory. The zero value is ready for use.
type PinnedMemory struct {
	// Bytes is the sum for the views that were added.
	Bytes int
	// counted has a *memtable.Table or an *unflushedData for each part of Bytes.
	counted map[any]bool
}

// Add counts a view of Replica.View, and reports whether it pins any memory. The view may be forked at the same time.
func (p *PinnedMemory) Add(view *View) (pinsAny bool) {
	v, ok := view.raw.(*pebbleView)
	if !ok {
		return false
	}
	b := v.buffered.buffer
	if v.unflushed != b.owner.pebbleMemory.current.Load() {
		p.count(v.unflushed, int(v.unflushed.bytes.Load()))
		pinsAny = true
	}
	b.mu.RLock()
	defer b.mu.RUnlock()
	for _, t := range [...]*memtable.Table{v.buffered.memtable, v.buffered.older} {
		if t != nil && t != b.memtable && t != b.older {
			p.count(t, t.Capacity())
			pinsAny = true
		}
	}
	return pinsAny
}

func (p *PinnedMemory) count(part any, bytes int) {
	if p.counted[part] {
		return
	}
	if p.counted == nil {
		p.counted = make(map[any]bool)
	}
	p.counted[part] = true
	p.Bytes += bytes
}

// pebbleMemory estimates Pebble's memtables. Its own metrics omit the large batches that it uses as memtables, and
// cannot tell which iterator keeps what.
type pebbleMemory struct {
	// memTableBytes is the size of an ordinary memtable.
	memTableBytes int64
	current       atomic.Pointer[unflushedData]
}

// unflushedData stands for what Pebble holds in memory between two flushes.
type unflushedData struct{ bytes atomic.Int64 }

// noteFlush is called at the start, and after each flush.
func (m *pebbleMemory) noteFlush() {
	next := new(unflushedData)
	next.bytes.Store(m.memTableBytes)
	m.current.Store(next)
}

func (m *pebbleMemory) noteBatch(bytes int) { m.current.Load().bytes.Add(int64(bytes)) }
