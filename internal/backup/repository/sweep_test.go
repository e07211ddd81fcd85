package repository

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestSweepRemovesUnreferencedData(t *testing.T) {
	eachKey(t, func(t *testing.T, key []byte) {
		m := newMemory()
		r := openMemory(t, m, key)
		unlock := mustLock(t, r)
		shared, old, killed := sampleData(1, 1000), sampleData(2, 1000), sampleData(3, 1000)
		save(t, r, "old", []Stream{write(t, r, shared), write(t, r, old)})
		save(t, r, "new", []Stream{write(t, r, shared)})
		write(t, r, killed)
		unlock()
		for _, foreignPath := range []string{"pieces/ab/mine", "pieces/notes.txt", "incomplete/mine", "mine"} {
			m.files[foreignPath] = memoryFile{data: []byte("somebody's")}
		}
		m.files["incomplete/0123456789abcdef0123456789abcdef"] = memoryFile{data: killed}
		before := m.paths()

		if err := r.Delete(t.Context(), "old", "unknown", "../new"); err != nil {
			t.Fatal(err)
		}
		freed, err := r.Sweep(t.Context())
		if err != nil || freed < 1000 {
			t.Errorf("Sweep freed %d bytes with the error %v, want at least 1000", freed, err)
		}
		removed := slices.DeleteFunc(before, func(path string) bool { return slices.Contains(m.paths(), path) })
		// Expect one record, two pieces and the incomplete file.
		if len(removed) != 4 {
			t.Errorf("Sweep removed %q, want 4 files", removed)
		}
		var streams []Stream
		if err := r.Load(t.Context(), "new", &streams); err != nil {
			t.Fatal(err)
		}
		wantContent(t, r, streams[0], shared)
	})
}

func TestSweepStopsIfItDoesNotKnowWhatIsUsed(t *testing.T) {
	m := newMemory()
	r := openMemory(t, m, nil)
	unlock := mustLock(t, r)
	save(t, r, "one", write(t, r, sampleData(1, 1000)))
	unlock()
	m.files["records/one"] = memoryFile{data: []byte("{}")}
	before := m.paths()
	if _, err := r.Sweep(t.Context()); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "records/one") {
		t.Errorf("error %v, want one that names the record", err)
	}
	if after := m.paths(); !slices.Equal(before, after) {
		t.Errorf("the files changed from %q to %q", before, after)
	}
}

// TestAnyOrder runs a random sequence of backups, archives, deletions, sweeps and killed
// processes. Everything that was saved and not deleted must stay readable.
func TestAnyOrder(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		m := newMemory()
		saved := make(map[string][]byte)
		next := 0
		name := func() string { next++; return fmt.Sprint("r", next) }
		store := func(r *Repository, data []byte) Stream {
			w := r.NewStream(t.Context())
			_, _ = w.Write(data)
			s, err := w.Close()
			if err != nil {
				rt.Fatal(err)
			}
			return s
		}
		saveRecord := func(r *Repository, s Stream, data []byte) {
			n := name()
			if err := r.Save(t.Context(), n, s); err != nil {
				rt.Fatal(err)
			}
			saved[n] = data
		}
		withLock := func(do func(r *Repository)) {
			r := openMemory(t, m, nil)
			unlock, err := r.Lock(t.Context())
			if err != nil {
				rt.Fatal(err)
			}
			defer unlock()
			do(r)
		}
		contents := rapid.Custom(func(rt *rapid.T) []byte { return sampleData(rapid.Uint64Range(1, 4).Draw(rt, "content"), 40) })
		archive := openMemory(t, m, nil)
		rt.Repeat(map[string]func(*rapid.T){
			"backup": func(rt *rapid.T) {
				withLock(func(r *Repository) {
					a, b := contents.Draw(rt, "a"), contents.Draw(rt, "b")
					sa, sb := store(r, a), store(r, b)
					saveRecord(r, sa, a)
					if rapid.Bool().Draw(rt, "sweep before the second record") {
						if _, err := r.Sweep(t.Context()); err != nil {
							rt.Fatal(err)
						}
					}
					saveRecord(r, sb, b)
				})
			},
			"killed": func(rt *rapid.T) { withLock(func(r *Repository) { store(r, contents.Draw(rt, "data")) }) },
			"archive": func(rt *rapid.T) {
				data := contents.Draw(rt, "data")
				s := store(archive, data)
				if rapid.Bool().Draw(rt, "sweep meanwhile") {
					m.advance(unlockedStreamTimeMax)
					if _, err := openMemory(t, m, nil).Sweep(t.Context()); err != nil {
						rt.Fatal(err)
					}
				}
				saveRecord(archive, s, data)
			},
			"delete": func(rt *rapid.T) {
				if len(saved) == 0 {
					rt.Skip()
				}
				n := rapid.SampledFrom(slices.Sorted(maps.Keys(saved))).Draw(rt, "name")
				delete(saved, n)
				if err := archive.Delete(t.Context(), n); err != nil {
					rt.Fatal(err)
				}
			},
			"sweep": func(rt *rapid.T) {
				m.advance(2 * sweepAfter)
				if _, err := openMemory(t, m, nil).Sweep(t.Context()); err != nil {
					rt.Fatal(err)
				}
				used := make(map[string]bool)
				for n := range saved {
					used[fmt.Sprint(saved[n])] = true
				}
				// All files are pieces, except for the format file and the records.
				if pieceCount := len(m.paths()) - 1 - len(saved); pieceCount < len(used) || pieceCount > len(saved) {
					rt.Fatalf("%d pieces for %d records with %d contents: %q", pieceCount, len(saved), len(used), m.paths())
				}
			},
			"": func(rt *rapid.T) {
				for n, want := range saved {
					var s Stream
					if err := archive.Load(t.Context(), n, &s); err != nil {
						rt.Fatal(err)
					}
					if got, err := read(t, archive, s); err != nil || !bytes.Equal(got, want) {
						rt.Fatalf("%s: %x, want %x, error %v", n, got, want, err)
					}
				}
			},
		})
	})
}
