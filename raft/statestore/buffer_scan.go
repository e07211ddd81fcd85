package statestore

import "github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"

// A scan may need a single key or all of them. So it reads the buffer in windows
// of increasing size.
const (
	windowFirst = 16
	windowMax   = 4096
)

// bufferScan feeds an iterator with the keys in [lo, hi) that are still in a replica's write buffer, and not yet in Pebble.
// It merges the buffer's two memtables, one window (a sorted batch) at a time. The bounds lack the replica's prefix.
type bufferScan struct {
	view   bufferView
	lo, hi []byte
	// next is the key at which to continue, or nil at the end. A scan backward continues before that key.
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
	olderItems, olderEnd := s.read(s.view.older.Scan, s.next, s.hi)
	newerItems, newerEnd := s.read(s.view.memtable.Scan, s.next, s.hi)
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

// beginBackward returns the window of the last keys that are less than endKey. If that is nil, all keys count.
func (s *bufferScan) beginBackward(endKey []byte) []memtable.Item {
	s.next = endKey
	s.size = windowFirst
	isPastRange := s.hi != nil && string(endKey) > string(s.hi)
	if endKey == nil || isPastRange {
		s.next = s.hi
	}
	return s.takeBackward()
}

// takeBackward returns the window before the previous one.
func (s *bufferScan) takeBackward() []memtable.Item {
	olderItems, olderStart := s.read(s.view.older.ScanBackward, s.lo, s.next)
	newerItems, newerStart := s.read(s.view.memtable.ScanBackward, s.lo, s.next)
	s.size = min(4*s.size, windowMax)
	s.next = olderStart
	if string(newerStart) > string(olderStart) {
		s.next = newerStart
	}
	return memtable.MergeItems(memtable.ItemsFrom(olderItems, s.next), memtable.ItemsFrom(newerItems, s.next))
}

// scanFunc is the method Scan or ScanBackward of a memtable.
type scanFunc func(lo, hi []byte, commit uint64, keysMax int) (items []memtable.Item, next []byte, isReady bool)

// read returns a window of one memtable. If that has to be sorted first, commits run between the steps.
func (s *bufferScan) read(scan scanFunc, lo, hi []byte) (items []memtable.Item, next []byte) {
	mu := &s.view.buffer.mu
	for isReady := false; !isReady; {
		mu.RLock()
		items, next, isReady = scan(lo, hi, s.view.commit, s.size)
		mu.RUnlock()
	}
	return items, next
}
