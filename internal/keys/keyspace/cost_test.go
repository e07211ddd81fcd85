package keyspace

import (
	"strconv"
	"testing"
)

// TestLimitsOfWhatIsBuilt measures the cost of intersecting two small sets and storing the
// result, and extrapolates it to millions of members.
func TestLimitsOfWhatIsBuilt(t *testing.T) {
	const members = 5_000
	c := &cluster{stored: make(map[string]Stored)}
	s := c.space()
	for i := range members {
		s.Key([]byte("a")).Set().Add([]byte(strconv.Itoa(1e6 + i)))
		s.Key([]byte("b")).Set().Add([]byte(strconv.Itoa(1e6 + i)))
	}
	changes, _ := s.Take()
	c.apply(t, changes)
	for size, refused := range map[int]bool{2_500_000: false, 4_000_000: true} {
		s = New(c, 1)
		s.Key([]byte("a")).Set().Each(func(m []byte) bool {
			if s.Key([]byte("b")).Set().Has(m) {
				s.Key([]byte("both")).Set().Add(m)
			}
			return true
		})
		s.MayBuild(s.built * (size/members - 1))
		if s.elements != 3*members {
			t.Fatalf("%d elements are counted", s.elements)
		}
		s.elements = 3 * size
		if s.TooMuch() != refused {
			t.Errorf("with %d members and %d MiB of memory, TooMuch is %v", size, s.Memory()>>20, !refused)
		}
	}
	s = New(c, 1)
	if !s.MayBuild(builtMax) || s.MayBuild(1) {
		t.Error("the limit without elements is not builtMax")
	}
}
