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
	v := s.view
	v.buffer.mu.RLock()
	defer v.buffer.mu.RUnlock()
	olderItems, olderEnd := v.older.Scan(s.next, s.hi, v.commit, s.size)
	newerItems, newerEnd := v.memtable.Scan(s.next, s.hi, v.commit, s.size)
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

// all returns all items of the range, including those of earlier windows, and ends the scan.
func (s *bufferScan) all() []memtable.Item {
	s.next = nil
	return s.view.collect(s.lo, s.hi)
}
