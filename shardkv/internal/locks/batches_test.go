package locks

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestLocksShareAHolder adds random programs that run in batches, as shardkv does it. It checks that no two
// batches have a key, that programs on the same key run in the order of arrival, and that all of them run.
func TestLocksShareAHolder(t *testing.T) {
	const vacancies = 3
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 2))
		l := NewTable()
		running := make(map[*Holder][]*Waiter)
		came, ran, again := 0, 0, 0
		last := make(map[Key]uint64) // the latest arrival that has run, by key
		start := func(going []*Waiter) {
			for _, w := range going {
				if running[w.Locks] = append(running[w.Locks], w); len(running[w.Locks]) > vacancies+1 || w.Alone && len(running[w.Locks]) > 1 {
					t.Fatalf("seed %d: a batch has %d programs", seed, len(running[w.Locks]))
				}
				for _, k := range w.Keys {
					if holders := l.HoldersOf(k); !slices.Equal(holders, []*Holder{w.Locks}) {
						t.Fatalf("seed %d: key %v has %d holders", seed, k, len(holders))
					}
					if w.arrival < last[k] {
						t.Fatalf("seed %d: a program is overtaken", seed)
					}
					last[k] = w.arrival
				}
			}
			for _, w := range going {
				w.Locks.Vacancies = 0
			}
		}
		enter := func(w *Waiter) {
			w.Locks = &Holder{Keys: slices.Clone(w.Keys), Vacancies: vacancies, VacantBytes: 10}
			if w.Alone {
				w.Locks.Vacancies = 0
			}
			if o, _ := l.Enter(w, true); o == Admitted {
				start([]*Waiter{w})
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
			came++
			w := &Waiter{Mode: Lock, Bytes: random.IntN(5), Alone: random.IntN(8) == 0}
			for range 1 + random.IntN(3) {
				w.Keys = append(w.Keys, Key{Name: fmt.Sprint(random.IntN(5))})
			}
			w.Keys = Once(w.Keys)
			enter(w)
		}
		for range 100 * came {
			end()
		}
		if !l.Idle() || ran != came || again == 0 || len(l.keys) > 0 {
			t.Fatalf("seed %d: %d of %d programs ran, and %d keys are left", seed, ran, came, len(l.keys))
		}
	}
}

// TestJoin: a request joins a holder only if that overtakes no other one.
func TestJoin(t *testing.T) {
	table := NewTable()
	a, b, c := Key{Name: "a"}, Key{Name: "b"}, Key{Name: "c"}
	shared, other := new(Holder), new(Holder)
	if !table.Join(shared, []Key{a}) || !table.Join(shared, []Key{a, b}) || len(shared.Keys) != 2 {
		t.Fatalf("the holder has %v", shared.Keys)
	}
	if table.Join(other, []Key{c, b}) || other.Held() || len(table.HoldersOf(c)) > 0 {
		t.Error("a key has two holders, or a refused request has left something")
	}
	waiting := &Waiter{Mode: Lock, Keys: []Key{a, c}, Locks: &Holder{Keys: []Key{a, c}}}
	if o, _ := table.Enter(waiting, true); o != Waits || table.Join(shared, []Key{a}) || table.Join(shared, []Key{c}) {
		t.Error("a request has overtaken one that waits")
	}
	if going := table.Release(shared); len(going) != 1 || len(table.HoldersOf(b)) > 0 {
		t.Errorf("%d requests go on", len(going))
	}
}
