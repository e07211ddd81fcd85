package memtable

import (
	"fmt"
	"testing"
)

func TestSparesKeepWhatIsInUse(t *testing.T) {
	s := Spares{BytesMax: 1 << 20}
	defer s.Close()
	for range 4 {
		s.Put(new(Table))
	}
	// The first call drops nothing, because the demand is not known yet.
	s.dropUnused()
	if len(s.tables) != 4 {
		t.Fatalf("%d tables after the first call, want 4", len(s.tables))
	}
	usedTable := s.Take()
	s.Put(usedTable)
	s.dropUnused()
	if len(s.tables) != 1 {
		t.Fatalf("%d tables, want the one that was in use", len(s.tables))
	}
	if s.Take() != usedTable {
		t.Fatal("a new table was made although a spare existed")
	}
	s.Put(usedTable)
	s.dropUnused()
	s.dropUnused()
	if len(s.tables) != 0 || s.dropTimer != nil {
		t.Fatalf("%d unused tables are kept", len(s.tables))
	}
}

func TestASpareTableWithAnOpenViewIsNotReused(t *testing.T) {
	s := Spares{BytesMax: 1 << 20}
	defer s.Close()
	viewedTable := new(Table)
	viewedTable.views.Store(1)
	s.Put(viewedTable)
	if s.Take() == viewedTable {
		t.Fatal("a table with an open view was reused")
	}
}

// TestSparesAreBounded checks that the kept memory is limited, however large the returned
// tables are.
func TestSparesAreBounded(t *testing.T) {
	const limit = 4 << 20
	s := Spares{BytesMax: limit}
	defer s.Close()
	for range 8 {
		largeTable := new(Table)
		for i := range 10_000 {
			key := fmt.Append(nil, i)
			largeTable.Set(Hash(key), key, nil, key, onlyCommit, noViews)
		}
		s.Put(largeTable)
	}
	keptBytes := 0
	for _, spare := range s.tables {
		keptBytes += spare.Capacity()
	}
	if len(s.tables) == 0 || keptBytes > limit || keptBytes != s.bytes {
		t.Fatalf("%d tables keep %d bytes, %d are counted, want at most %d", len(s.tables), keptBytes, s.bytes, limit)
	}
	for len(s.tables) > 0 {
		s.Take()
	}
	if s.bytes != 0 {
		t.Fatalf("%d bytes are counted although no table is left", s.bytes)
	}
}

// TestATableThatWasHardlyUsedIsNotKept checks that a replica with few writes does not keep
// the large table of a busy one forever.
func TestATableThatWasHardlyUsedIsNotKept(t *testing.T) {
	const keyCount, keptBytesMax = 20_000, 256 << 10
	var table Table
	fill := func(keyCount int) {
		for i := range keyCount {
			key := fmt.Append(nil, i)
			table.Set(Hash(key), key, nil, make([]byte, 100), onlyCommit, noViews)
		}
		table.Reset()
	}
	fill(keyCount)
	if table.Capacity() < keyCount*100 {
		t.Fatalf("%d bytes are kept of a table that was full", table.Capacity())
	}
	fill(1)
	if table.Capacity() > keptBytesMax {
		t.Fatalf("%d bytes are kept after one key was written", table.Capacity())
	}
}
