package keyspace

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// tablesModel holds the expected contents of a Tables.
type tablesModel struct {
	maps      [2]map[string]string
	head      string
	sweepTime int64
}

func (m *tablesModel) check(t *testing.T, tables *Tables, from, to string) {
	t.Helper()
	if string(tables.Head()) != m.head {
		t.Fatalf("the head is %q, want %q", tables.Head(), m.head)
	}
	first, second := tables.Maps()
	for i, table := range []Table{first, second} {
		keys := slices.Sorted(maps.Keys(m.maps[i]))
		rank, wantExists := slices.BinarySearch(keys, from)
		var got, want []string
		for _, key := range keys[rank:] {
			if key < to && len(want) < 9 {
				want = append(want, key+"="+m.maps[i][key])
			}
		}
		table.Each([]byte(from), []byte(to), func(key, value []byte) bool {
			got = append(got, string(key)+"="+string(value))
			return len(got) < 9
		})
		value, exists := table.Get([]byte(from))
		if !slices.Equal(got, want) || table.Len() != len(keys) || table.Rank([]byte(from)) != rank || exists != wantExists || string(value) != m.maps[i][from] {
			t.Fatalf("map %d from %s to %s: %.12q, length %d, rank %d, exists %v; want %.12q, %d, %d, %v",
				i, from, to, got, table.Len(), table.Rank([]byte(from)), exists, want, len(keys), rank, wantExists)
		}
	}
}

// TestTablesAreSortedMaps changes both maps at random, in programs that are kept or undone, and occasionally copies the
// key.
func TestTablesAreSortedMaps(t *testing.T) {
	defer SmallPages(200, 100)()
	random, c := rand.New(rand.NewPCG(1, 2)), &fakeStore{stored: make(map[string]Stored), now: 1}
	randomKey := func() string { return fmt.Sprint(random.IntN(300)) }
	name, spareName := []byte("a"), []byte("b")
	committed := tablesModel{maps: [2]map[string]string{{}, {}}}
	for round := range 400 {
		s, m := c.space(), committed
		tables := s.Key(name).Tables()
		m.maps = [2]map[string]string{maps.Clone(m.maps[0]), maps.Clone(m.maps[1])}
		m.head = randomKey()
		m.sweepTime = random.Int64N(2) * 77
		tables.SetHead([]byte(m.head), m.sweepTime)
		first, second := tables.Maps()
		for range 10 {
			i, k, value := random.IntN(2), randomKey(), bytes.Repeat([]byte(randomKey()), random.IntN(3)*random.IntN(70))
			if table := []Table{first, second}[i]; random.IntN(3) == 0 {
				table.Delete([]byte(k))
				delete(m.maps[i], k)
			} else {
				table.Put([]byte(k), value)
				m.maps[i][k] = string(value)
			}
			m.check(t, tables, randomKey(), randomKey())
		}
		if round%5 == 4 {
			s.Undo()
			committed.check(t, s.Key(name).Tables(), randomKey(), randomKey())
			continue
		}
		committed = m
		if round%50 == 7 {
			s.Key(name).CopyTo(s.Key(spareName))
			if s.Key(spareName).Tables().ID() == tables.ID() {
				t.Fatal("a copy has the same ID")
			}
			s.Key(name).Delete()
			name, spareName = spareName, name
		}
		changes, _ := s.Take()
		c.apply(t, changes)
		r := c.stored[string(name)]
		hasSweepTime := r.Kind&FlagTimed != 0
		hasWrongTime := hasSweepTime && int64(binary.BigEndian.Uint64(r.Body[len(r.Body)-8:])) != m.sweepTime
		if r.Kind&^FlagTimed != KindEtcd|FlagLarge || hasSweepTime != (m.sweepTime != 0) || hasWrongTime {
			t.Fatalf("round %d: the record has the kind %#x and ends with %x, and a sweep is due at %d", round, byte(r.Kind), r.Body[len(r.Body)-8:], m.sweepTime)
		}
	}
	s := c.space()
	tables := s.Key(name).Tables()
	first, second := tables.Maps()
	for k := range 300 {
		first.Delete(fmt.Append(nil, k))
		second.Delete(fmt.Append(nil, k))
	}
	changes, _ := s.Take()
	c.apply(t, changes)
	if len(c.stored) != 1 || tables.Bytes() != 0 || !c.space().Key(name).Exists() {
		t.Errorf("empty tables have %d records and %d bytes, want one record and 0 bytes", len(c.stored), tables.Bytes())
	}
}
