package locks

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestLocksShareAHolder runs random programs (lists of Redis commands) in batches, as shardkv does. It checks that no
// two batches hold the same key, that programs on the same key run in the order of arrival, and that all programs run.
func TestLocksShareAHolder(t *testing.T) {
	const vacancies = 3
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 2))
		table := NewTable[int, int]()
		running := make(map[*holder][]*waiter)
		arrived, ran, retries := 0, 0, 0
		// lastArrival holds, for each key, the arrival number of the latest program that has run.
		lastArrival := make(map[Key]uint64)
		start := func(granted []*waiter) {
			for _, w := range granted {
				running[w.Locks] = append(running[w.Locks], w)
				if n := len(running[w.Locks]); n > vacancies+1 || w.Alone && n > 1 {
					t.Fatalf("seed %d: a batch has %d programs", seed, len(running[w.Locks]))
				}
				for _, k := range w.Keys {
					if holders := table.HoldersOf(k); !slices.Equal(holders, []*holder{w.Locks}) {
						t.Fatalf("seed %d: key %v has %d holders", seed, k, len(holders))
					}
					if w.arrival < lastArrival[k] {
						t.Fatalf("seed %d: a program is overtaken", seed)
					}
					lastArrival[k] = w.arrival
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
			if outcome, _ := table.Enter(w, true); outcome == Admitted {
				start([]*waiter{w})
			}
		}
		endOneBatch := func() {
			for h, programs := range running {
				delete(running, h)
				for _, w := range programs {
					if random.IntN(8) > 0 {
						ran++
						start(table.Leave(w))
						continue
					}
					retries++
					for _, k := range w.Keys {
						lastArrival[k] = 0
					}
					enter(w)
				}
				start(table.Release(h))
				return
			}
		}
		for range 300 {
			if random.IntN(2) == 0 {
				endOneBatch()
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
			endOneBatch()
		}
		if !table.Idle() || ran != arrived || retries == 0 || len(table.keys) > 0 {
			t.Fatalf("seed %d: %d of %d programs ran, and %d keys are left", seed, ran, arrived, len(table.keys))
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
		newHolder := &holder{Keys: keys, Class: class, Vacancies: 8}
		table.Enter(&waiter{Mode: Lock, Keys: keys, Class: class, Locks: newHolder}, true)
	}
	if granted := table.Release(first); len(granted) != 2 || granted[0].Locks != granted[1].Locks {
		t.Errorf("%d requests were admitted, want the first two with one holder", len(granted))
	}
}
