package statestore

import "sync"

// Pebble weighs a range deletion by the tables below it, without their separated values. So it may leave gigabytes of
// them on the disk for long, and the store compacts such ranges itself.

const (
	// deletedSpansMax limits the ranges that wait for that. Further ones are left to Pebble.
	deletedSpansMax = 1 << 14
	// deletedKeyBytesMax limits the size of their bounds.
	deletedKeyBytesMax = 256
	// deletedBytesMin is the size from which a range is worth a compaction.
	deletedBytesMin = 1 << 20
)

type deletedSpans struct {
	// mu guards all.
	mu  sync.Mutex
	all []span
}

// noteDeleted keeps a span for compactDeleted.
func (s *separation) noteDeleted(deleted span) {
	if !s.enabled.Load() || deleted.isEmpty() || len(deleted.lo)+len(deleted.hi) > deletedKeyBytesMax {
		return
	}
	s.deleted.mu.Lock()
	defer s.deleted.mu.Unlock()
	if len(s.deleted.all) < deletedSpansMax {
		s.deleted.all = append(s.deleted.all, deleted)
	}
	signal(s.due)
}

func (d *deletedSpans) take() []span {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := d.all
	d.all = nil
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

func (e *pebbleEngine) isWorthCompacting(s span) bool {
	sizes, _ := e.separatedSizes(s)
	var nearby float64
	for _, size := range sizes {
		nearby += size.stored
	}
	if nearby < deletedBytesMin {
		return false
	}
	bytes, _ := e.estimateWithBlobs(s)
	return bytes >= deletedBytesMin && nearby >= float64(bytes)/2
}
