package memtable

import (
	"slices"
	"sync"
	"time"
)

// sparesDropInterval is the interval at which unused tables are dropped.
const sparesDropInterval = 10 * time.Second

// Spares keeps the store's empty tables for reuse, because new memory costs a page fault
// every 4 KiB. A sync.Pool would not work: the garbage collector empties it long before the
// next drain.
type Spares struct {
	// BytesMax limits the total size of the tables.
	BytesMax int

	mu     sync.Mutex
	tables []*Table
	// bytes is the total size of the tables' memory.
	bytes int
	// unusedTables is the smallest length that the list of tables has had since dropUnused last ran. That many tables
	// were not needed in that time.
	unusedTables int
	// dropTimer calls dropUnused. It is nil while there are no tables.
	dropTimer *time.Timer
}

// Take returns an empty table.
func (s *Spares) Take() *Table {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.tables) - 1
	if n < 0 {
		return new(Table)
	}
	t := s.tables[n]
	s.tables[n] = nil
	s.tables = s.tables[:n]
	s.bytes -= t.Capacity()
	s.unusedTables = min(s.unusedTables, n)
	return t
}

// Put keeps a table for reuse, unless a view still uses it or the limit is reached.
func (s *Spares) Put(t *Table) {
	if t.views.Load() > 0 {
		return
	}
	t.Reset()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bytes+t.Capacity() > s.BytesMax {
		return
	}
	s.tables = append(s.tables, t)
	s.bytes += t.Capacity()
	if s.dropTimer == nil {
		s.dropTimer = time.AfterFunc(sparesDropInterval, s.dropUnused)
	}
}

// dropUnused drops the tables that nobody needed since its previous call.
func (s *Spares) dropUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.tables[:s.unusedTables] {
		s.bytes -= t.Capacity()
	}
	s.tables = slices.Delete(s.tables, 0, s.unusedTables)
	s.unusedTables = len(s.tables)
	s.dropTimer = nil
	if len(s.tables) > 0 {
		s.dropTimer = time.AfterFunc(sparesDropInterval, s.dropUnused)
	}
}

// Close drops all tables.
func (s *Spares) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tables = nil
	s.bytes = 0
	s.unusedTables = 0
	if s.dropTimer != nil {
		s.dropTimer.Stop()
	}
}
