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
		programsByBatch := make(map[*holder][]*waiter)
		arrivedCount, ranCount, retries := 0, 0, 0
		// lastArrival holds, for each key, the arrival number of the latest program that has run.
		lastArrival := make(map[Key]uint64)
		start := func(granted []*waiter) {
			for _, w := range granted {
				programsByBatch[w.LockHolder] = append(programsByBatch[w.LockHolder], w)
				if n := len(programsByBatch[w.LockHolder]); n > vacancies+1 || (w.IsExclusive && n > 1) {
					t.Fatalf("seed %d: a batch has %d programs, more than it may share", seed, len(programsByBatch[w.LockHolder]))
				}
				for _, k := range w.Keys {
					if holders := table.HoldersOf(k); !slices.Equal(holders, []*holder{w.LockHolder}) {
						t.Fatalf("seed %d: key %v has %d holders, want only the admitted program's batch", seed, k, len(holders))
					}
					if w.arrivalNumber < lastArrival[k] {
						t.Fatalf("seed %d: a program ran after a later one on the same key", seed)
					}
					lastArrival[k] = w.arrivalNumber
				}
			}
			for _, w := range granted {
				w.LockHolder.Vacancies = 0
			}
		}
		enter := func(w *waiter) {
			w.LockHolder = &holder{Keys: slices.Clone(w.Keys), Vacancies: vacancies, VacantBytes: 10}
			if w.IsExclusive {
				w.LockHolder.Vacancies = 0
			}
			if outcome, _ := table.Enter(w, true /* mayWait */); outcome == Admitted {
				start([]*waiter{w})
			}
		}
		endOneBatch := func() {
			for h, programs := range programsByBatch {
				delete(programsByBatch, h)
				for _, w := range programs {
					if random.IntN(8) > 0 {
						ranCount++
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
			arrivedCount++
			w := &waiter{Mode: Lock, Bytes: random.IntN(5), IsExclusive: random.IntN(8) == 0}
			for range 1 + random.IntN(3) {
				w.Keys = append(w.Keys, Key{Name: fmt.Sprint(random.IntN(5))})
			}
			w.Keys = SortUnique(w.Keys)
			enter(w)
		}
		for range 100 * arrivedCount {
			endOneBatch()
		}
		if !table.IsIdle() || ranCount != arrivedCount || retries == 0 || len(table.keys) > 0 {
			t.Fatalf("seed %d: %d of %d programs ran, and %d keys are left; want all to run, some retries, and an empty table", seed, ranCount, arrivedCount, len(table.keys))
		}
	}
}

// TestClassesShareNoHolder checks that Lock requests that wait for the same key share a holder only while consecutive
// requests have the same class.
func TestClassesShareNoHolder(t *testing.T) {
	table, keys := NewTable[int, int](), []Key{{Name: "a"}}
	firstHolder := &holder{Keys: keys}
	table.Hold(firstHolder)
	for _, class := range []Class{1, 1, 0, 1} {
		newHolder := &holder{Keys: keys, Class: class, Vacancies: 8}
		table.Enter(&waiter{Mode: Lock, Keys: keys, Class: class, LockHolder: newHolder}, true /* mayWait */)
	}
	if granted := table.Release(firstHolder); len(granted) != 2 || granted[0].LockHolder != granted[1].LockHolder {
		t.Errorf("%d requests were admitted, want the first two with one holder", len(granted))
	}
}
