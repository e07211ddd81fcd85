package statestore

import (
	"slices"
	"sync"
	"time"
)

// sparesKeep is the interval at which unused tables are dropped.
const sparesKeep = 10 * time.Second

// spares keeps the store's empty tables for reuse, because new memory costs a page fault
// every 4 KiB. A sync.Pool would not work: the garbage collector empties it long before the
// next drain.
type spares struct {
	// bytesMax limits the total size of the tables.
	bytesMax int

	mu     sync.Mutex
	tables []*table
	// bytes is the total size of the tables' memory.
	bytes int
	// least is the smallest number of tables since the last drop.
	least int
	// drop is nil while there are no tables.
	drop *time.Timer
}

// take returns an empty table.
func (s *spares) take() *table {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.tables) - 1
	if n < 0 {
		return new(table)
	}
	t := s.tables[n]
	s.tables[n] = nil
	s.tables = s.tables[:n]
	s.bytes -= t.capacity()
	s.least = min(s.least, n)
	return t
}

// give keeps a table for reuse, unless a view still uses it or the limit is
// reached.
func (s *spares) give(t *table) {
	if t.views.Load() > 0 {
		return
	}
	t.reset()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bytes+t.capacity() > s.bytesMax {
		return
	}
	s.tables = append(s.tables, t)
	s.bytes += t.capacity()
	if s.drop == nil {
		s.drop = time.AfterFunc(sparesKeep, s.dropUnused)
	}
}

// dropUnused drops the tables that nobody needed since the last drop.
func (s *spares) dropUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.tables[:s.least] {
		s.bytes -= t.capacity()
	}
	s.tables = slices.Delete(s.tables, 0, s.least)
	s.least = len(s.tables)
	s.drop = nil
	if len(s.tables) > 0 {
		s.drop = time.AfterFunc(sparesKeep, s.dropUnused)
	}
}

// close drops all tables.
func (s *spares) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tables = nil
	s.bytes = 0
	s.least = 0
	if s.drop != nil {
		s.drop.Stop()
	}
}
