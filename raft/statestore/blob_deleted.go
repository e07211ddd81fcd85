package statestore

import "sync"

// Pebble estimates the benefit of compacting a range deletion from the tables below it, and
// ignores their separated values. It may therefore leave gigabytes of dead values on the
// disk for a long time, so the store compacts such ranges itself.

const (
	// deletedSpansMax limits the number of ranges that wait for a compaction. Further ranges
	// are left to Pebble.
	deletedSpansMax = 1 << 14
	// deletedKeyBytesMax limits the combined size of the two bounds of a range in the queue.
	deletedKeyBytesMax = 256
	// deletedBytesMin is the size from which a range is worth a compaction.
	deletedBytesMin = 1 << 20
)

// deletedSpans is the queue of deleted ranges that wait for a compaction.
type deletedSpans struct {
	// mu guards the field below.
	mu     sync.Mutex
	queued []span
}

// noteDeleted queues a span for compactDeleted.
func (s *separation) noteDeleted(deleted span) {
	if !s.enabled.Load() || deleted.isEmpty() || len(deleted.lo)+len(deleted.hi) > deletedKeyBytesMax {
		return
	}
	s.deleted.mu.Lock()
	defer s.deleted.mu.Unlock()
	if len(s.deleted.queued) < deletedSpansMax {
		s.deleted.queued = append(s.deleted.queued, deleted)
	}
	signal(s.due)
}

// take removes and returns all queued spans.
func (d *deletedSpans) take() []span {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := d.queued
	d.queued = nil
	return all
}

// compactDeleted compacts the deleted ranges that still hold many separated values.
func (e *pebbleEngine) compactDeleted() error {
	spans := e.separation.deleted.take()
	for i, s := range spans {
		if err := e.closedErr(); err != nil {
			return err
		}
		if !e.isWorthCompacting(s) {
			continue
		}
		if err := e.compactSoon(s); err != nil {
			for _, untried := range spans[i+1:] {
				e.separation.noteDeleted(untried)
			}
			return err
		}
	}
	return nil
}

// isWorthCompacting reports whether a deleted span is large and consists mainly of separated values. For the latter,
// the separated values of the tables that overlap the span must amount to at least half of its size.
func (e *pebbleEngine) isWorthCompacting(s span) bool {
	sizes, _ := e.separatedSizes(s)
	var separatedBytes float64
	for _, size := range sizes {
		separatedBytes += size.storedBytes
	}
	if separatedBytes < deletedBytesMin {
		return false
	}
	totalBytes, _ := e.estimateWithBlobs(s)
	return totalBytes >= deletedBytesMin && separatedBytes >= float64(totalBytes)/2
}
