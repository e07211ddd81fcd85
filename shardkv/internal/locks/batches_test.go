package locks

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestLocksShareAHolder runs random programs in batches, as shardkv does. It checks that no two batches hold the same
// key, that programs on the same key run in the order of arrival, and that all programs run.
func TestLocksShareAHolder(t *testing.T) {
	const vacancies = 3
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 2))
		l := NewTable[int, int]()
		running := make(map[*holder][]*waiter)
		arrived, ran, again := 0, 0, 0
		// last holds, for each key, the arrival number of the latest program that has run.
		last := make(map[Key]uint64)
		start := func(granted []*waiter) {
			for _, w := range granted {
				running[w.Locks] = append(running[w.Locks], w)
				if n := len(running[w.Locks]); n > vacancies+1 || w.Alone && n > 1 {
					t.Fatalf("seed %d: a batch has %d programs", seed, len(running[w.Locks]))
				}
				for _, k := range w.Keys {
					if holders := l.HoldersOf(k); !slices.Equal(holders, []*holder{w.Locks}) {
						t.Fatalf("seed %d: key %v has %d holders", seed, k, len(holders))
					}
					if w.arrival < last[k] {
						t.Fatalf("seed %d: a program is overtaken", seed)
					}
					last[k] = w.arrival
				}
			}
			for _, w := range granted {
				w.Locks.Vacancies = 0
			}
		}
		enter := func(w *waiter) {
			w.Locks = &holder{Keys: slices.Clone(w.Keys), Vacancies: vacancies, VacantBytes: 10}
			if w.Alone {
				w.Locks.Vacancies = 0
			}
			if o, _ := l.Enter(w, true); o == Admitted {
				start([]*waiter{w})
			}
		}
		end := func() {
			for h, programs := range running {
				delete(running, h)
				for _, w := range programs {
					if random.IntN(8) > 0 {
						ran++
						start(l.Leave(w))
						continue
					}
					again++
					for _, k := range w.Keys {
						last[k] = 0
					}
					enter(w)
				}
				start(l.Release(h))
				return
			}
		}
		for range 300 {
			if random.IntN(2) == 0 {
				end()
				continue
			}
			arrived++
			w := &waiter{Mode: Lock, Bytes: random.IntN(5), Alone: random.IntN(8) == 0}
			for range 1 + random.IntN(3) {
				w.Keys = append(w.Keys, Key{Name: fmt.Sprint(random.IntN(5))})
			}
			w.Keys = SortUnique(w.Keys)
			enter(w)
		}
		for range 100 * arrived {
			end()
		}
		if !l.Idle() || ran != arrived || again == 0 || len(l.keys) > 0 {
			t.Fatalf("seed %d: %d of %d programs ran, and %d keys are left", seed, ran, arrived, len(l.keys))
		}
	}
}

// TestClassesShareNoHolder checks that Lock requests that wait for the same key share a holder only while consecutive
// requests have the same class.
func TestClassesShareNoHolder(t *testing.T) {
	table, keys := NewTable[int, int](), []Key{{Name: "a"}}
	first := &holder{Keys: keys}
	table.Hold(first)
	for _, class := range []Class{1, 1, 0, 1} {
		own := &holder{Keys: keys, Class: class, Vacancies: 8}
		table.Enter(&waiter{Mode: Lock, Keys: keys, Class: class, Locks: own}, true)
	}
	if granted := table.Release(first); len(granted) != 2 || granted[0].Locks != granted[1].Locks {
		t.Errorf("%d requests were admitted, want the first two with one holder", len(granted))
	}
}
