package keyspace

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
)

// TestListBodies changes a list at random positions, mostly at its ends, and checks the stored body after each
// program. Later programs must not modify an earlier body, because readers may still hold it.
func TestListBodies(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		k := New(emptySource{}, 0).Key([]byte("list"))
		var want, committed []string
		var bodies [][]byte
		var contents [][]string
		for range 300 {
			want = changeList(rng, k.List(), want)
			switch rng.IntN(4) {
			case 0:
				k.space.Undo()
				want = slices.Clone(committed)
			case 1:
				changes, _ := k.space.Take()
				for _, c := range changes {
					bodies = append(bodies, c.Body)
					contents = append(contents, slices.Clone(want))
				}
				committed = slices.Clone(want)
			}
		}
		for i, body := range bodies {
			var got []string
			if rest := eachItem(body, func(item []byte) { got = append(got, string(item)) }); len(rest) > 0 || !slices.Equal(got, contents[i]) {
				t.Fatalf("seed %d: body %d of %d has %q and %d more bytes, want %q", seed, i, len(bodies), got, len(rest), contents[i])
			}
		}
	}
}

// changeList applies the same random change to l and to items, and returns the new items.
func changeList(rng *rand.Rand, l *List, items []string) []string {
	index := []int{0, len(items), rng.IntN(len(items) + 1)}[rng.IntN(3)]
	n := rng.IntN(min(len(items)-index, 6) + 1)
	item := strconv.Itoa(rng.IntN(1 << rng.IntN(10)))
	switch rng.IntN(12) {
	case 0, 1:
		l.Remove(index, n)
		return slices.Delete(items, index, index+n)
	case 2, 3:
		l.Remove(len(items)-n, n)
		return items[:len(items)-n]
	case 4:
		if index < len(items) {
			l.Put(index, []byte(item))
			items[index] = item
		}
		return items
	case 5:
		if i := slices.Index(items, item); l.RemoveEqual([]byte(item), 1 /* limit */, false /* backwards */) == 1 {
			return slices.Delete(items, i, i+1)
		}
		return items
	}
	l.Insert(index, []byte(item))
	return slices.Insert(items, index, item)
}

// BenchmarkQueue pushes and pops one element at a time on a queue of 100,000 elements. If the last field of a case is
// true, each pair of a push and a pop is a program of its own.
func BenchmarkQueue(b *testing.B) {
	for _, test := range []struct {
		name           string
		push           func(l *List, item []byte)
		pop            func(l *List)
		programPerStep bool
	}{
		{"in one program/head to tail", pushHead, popTail, false},
		{"in one program/tail to head", pushTail, popHead, false},
		{"in one program/stack", pushHead, popHead, false},
		{"in many programs/head to tail", pushHead, popTail, true},
		{"in many programs/tail to head", pushTail, popHead, true},
		{"in many programs/stack", pushHead, popHead, true},
	} {
		b.Run(test.name, func(b *testing.B) {
			space := New(emptySource{}, 0)
			k := space.Key([]byte("queue"))
			for i := range 100_000 {
				pushTail(k.List(), []byte("element "+strconv.Itoa(i)))
			}
			space.Take()
			for b.Loop() {
				test.push(k.List(), []byte("another"))
				test.pop(k.List())
				if test.programPerStep {
					space.Take()
				}
			}
		})
	}
}

func pushHead(l *List, item []byte) { l.Insert(0, item) }
func pushTail(l *List, item []byte) { l.Insert(l.Len(), item) }
func popHead(l *List)               { l.Remove(0, 1) }
func popTail(l *List)               { l.Remove(l.Len()-1, 1) }

type emptySource struct{}

func (emptySource) Load([]byte) (Stored, bool, error) { return Stored{}, true, nil }
