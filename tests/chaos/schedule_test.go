//go:build chaos

package chaos

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// round is a set of simultaneous faults.
type round struct {
	// faults lists the faults in the order of injection.
	faults []fault
	// healOrder lists the indexes of the faults in the order of healing.
	healOrder []int
	holdTime  time.Duration
}

// schedule generates rounds from a seed. The same seed gives the same schedule on every machine. Which node is "the
// leader" is decided only when a fault is injected.
type schedule struct {
	random *rand.Rand
	nodes  int
	// unseen holds the kinds that have not been drawn yet, in random order. They are drawn first.
	unseen []*kind
}

func newSchedule(seed uint64, nodes int) *schedule {
	s := &schedule{random: rand.New(rand.NewPCG(seed, 0)), nodes: nodes, unseen: slices.Clone(kinds)}
	s.random.Shuffle(len(s.unseen), func(i, j int) { s.unseen[i], s.unseen[j] = s.unseen[j], s.unseen[i] })
	return s
}

// next draws a round. Most rounds have one fault, some have two or three of
// different classes.
func (s *schedule) next() round {
	count := 1
	for count < 3 && s.random.IntN(5) < 2 {
		count++
	}
	var r round
	usedClasses := make(map[class]bool)
	for range count {
		k := s.draw(usedClasses)
		usedClasses[k.class] = true
		f := fault{kind: k, order: s.random.Perm(s.nodes)}
		if len(k.amounts) > 0 {
			f.amount = k.amounts[s.random.IntN(len(k.amounts))]
		}
		r.faults = append(r.faults, f)
	}
	r.healOrder = s.random.Perm(count)
	r.holdTime = time.Duration(500+s.random.IntN(4_000)) * time.Millisecond
	return r
}

// draw returns a kind whose class is not in usedClasses. It prefers a kind that has not been drawn yet, and otherwise
// picks one by weight. Process and network faults are twice as likely as clock and disk faults.
func (s *schedule) draw(usedClasses map[class]bool) *kind {
	for i, k := range s.unseen {
		if !usedClasses[k.class] {
			s.unseen = slices.Delete(s.unseen, i, i+1)
			return k
		}
	}
	var freeClasses []class
	for _, c := range []class{processFaults, processFaults, networkFaults, networkFaults, clockFaults, diskFaults} {
		if !usedClasses[c] {
			freeClasses = append(freeClasses, c)
		}
	}
	chosenClass := freeClasses[s.random.IntN(len(freeClasses))]
	var candidates []*kind
	for _, k := range kinds {
		for range max(1, k.weight) {
			if k.class == chosenClass {
				candidates = append(candidates, k)
			}
		}
	}
	return candidates[s.random.IntN(len(candidates))]
}

// TestSchedule checks that a seed always gives the same rounds, that different seeds give different rounds, and that
// every kind of fault appears soon.
func TestSchedule(t *testing.T) {
	const rounds = 40
	draw := func(seed uint64) (names []string) {
		s := newSchedule(seed, 5)
		for range rounds {
			r := s.next()
			usedClasses := make(map[class]bool)
			for _, f := range r.faults {
				if usedClasses[f.class] {
					t.Fatalf("seed %d: two faults of one class in %v", seed, r)
				}
				usedClasses[f.class] = true
				names = append(names, f.name)
			}
		}
		return names
	}
	if a, b := draw(1), draw(1); !slices.Equal(a, b) {
		t.Errorf("seed 1 is\n%v\nand\n%v", a, b)
	}
	if slices.Equal(draw(1), draw(2)) {
		t.Error("seeds 1 and 2 are the same")
	}
	for _, k := range kinds {
		if !slices.Contains(draw(3), k.name) {
			t.Errorf("no %s in %d rounds", k.name, rounds)
		}
	}
}
