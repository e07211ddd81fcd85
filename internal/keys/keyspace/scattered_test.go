package keyspace

import (
	"fmt"
	"testing"
)

// lazySource is a Source that returns a key only after a program has missed it
// once.
type lazySource struct {
	records map[string]Stored
	fetched map[string]bool
}

func (d *lazySource) Load(name []byte) (Stored, bool, error) {
	return d.records[string(name)], d.fetched[string(name)], nil
}

// run reruns a program until it has all the keys that it needs.
func (d *lazySource) run(program func(*Space)) (runs, fetchedKeys int) {
	d.fetched = make(map[string]bool)
	for {
		s := New(d, 1)
		s.ExpectScattered()
		program(s)
		runs++
		if len(s.Missing()) == 0 {
			return runs, len(d.fetched)
		}
		for _, name := range s.Missing() {
			d.fetched[string(name)] = true
		}
	}
}

func TestScatteredCommandsFetchOnlyTheirPages(t *testing.T) {
	const elementCount = 50_000
	element := func(i int) []byte { return fmt.Appendf(nil, "%0100d", i) }
	s, d := New(EmptySource{}, 1), &lazySource{records: make(map[string]Stored)}
	list := s.Key([]byte("list")).List()
	for i := range elementCount {
		list.Insert(i, element(i))
	}
	for _, c := range s.Changes() {
		d.records[string(c.Key)] = Stored{Version: 1, Kind: c.Kind, Body: c.Body}
	}
	visit := func(s *Space, i int) {
		if l := s.Key([]byte("list")).List(); i < l.Len() {
			l.Each(i, false /* backwards */, func(int, []byte) bool { return false })
		}
	}
	_, fetchedKeys := d.run(func(s *Space) {
		for i := range 20 {
			visit(s, i*elementCount/20)
		}
	})
	if fetchedKeys > 80 {
		t.Errorf("reading 20 elements fetched %d of %d records", fetchedKeys, len(d.records))
	}
	runs, _ := d.run(func(s *Space) {
		for i := 0; i < elementCount/2 && len(s.Missing()) == 0; i += 10 {
			visit(s, i)
		}
	})
	if runs > 20 {
		t.Errorf("reading half of %d records in order took %d runs of the program", len(d.records), runs)
	}
}
