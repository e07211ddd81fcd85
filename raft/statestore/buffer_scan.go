package statestore

import "github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"

// A scan may need a single key or all of them. So it reads the buffer in windows
// of increasing size.
const (
	windowFirst = 16
	windowMax   = 4096
)

// bufferScan delivers a buffer's items in [lo, hi) to a scan, in windows. Both
// bounds are without the replica's prefix.
type bufferScan struct {
	view   bufferView
	lo, hi []byte
	// next is the key at which to continue, or nil at the end.
	next []byte
	// size is the size of the next window.
	size int
}

// begin returns the first window, starting at a key.
func (s *bufferScan) begin(startKey []byte) []memtable.Item {
	s.next = startKey
	s.size = windowFirst
	if string(startKey) < string(s.lo) {
		s.next = s.lo
	}
	return s.take()
}

// take returns the next window.
func (s *bufferScan) take() []memtable.Item {
	olderItems, olderEnd := s.windowOf(s.view.older)
	newerItems, newerEnd := s.windowOf(s.view.memtable)
	s.size = min(4*s.size, windowMax)
	s.next = olderEnd
	newerEndsFirst := newerEnd != nil && string(newerEnd) < string(olderEnd)
	if olderEnd == nil || newerEndsFirst {
		s.next = newerEnd
	}
	if s.next != nil {
		olderItems = memtable.ItemsBefore(olderItems, s.next)
		newerItems = memtable.ItemsBefore(newerItems, s.next)
	}
	return memtable.MergeItems(olderItems, newerItems)
}

// windowOf returns the next window of one memtable. If that has to be sorted first, commits run between the steps.
func (s *bufferScan) windowOf(t *memtable.Table) (items []memtable.Item, end []byte) {
	mu := &s.view.buffer.mu
	for isReady := false; !isReady; {
		mu.RLock()
		items, end, isReady = t.Scan(s.next, s.hi, s.view.commit, s.size)
		mu.RUnlock()
	}
	return items, end
}

// all returns all items of the range, including those of earlier windows, and ends the scan.
func (s *bufferScan) all() []memtable.Item {
	s.next = nil
	return s.view.collect(s.lo, s.hi)
}
