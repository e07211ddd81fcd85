package keyspace

import (
	"strconv"
	"testing"
)

// TestLimitsOfWhatIsBuilt checks the limits on the memory that a program allocates. It measures the cost of intersecting
// two small sets and storing the result, and extrapolates that cost to millions of members.
func TestLimitsOfWhatIsBuilt(t *testing.T) {
	const memberCount = 5_000
	c := &fakeStore{stored: make(map[string]Stored)}
	s := c.space()
	for i := range memberCount {
		s.Key([]byte("a")).Set().Add([]byte(strconv.Itoa(1e6 + i)))
		s.Key([]byte("b")).Set().Add([]byte(strconv.Itoa(1e6 + i)))
	}
	changes, _ := s.Take()
	c.apply(t, changes)
	for extrapolatedCount, wantRefused := range map[int]bool{2_500_000: false, 4_000_000: true} {
		s = New(c, 1)
		s.Key([]byte("a")).Set().Each(func(m []byte) bool {
			if s.Key([]byte("b")).Set().Has(m) {
				s.Key([]byte("both")).Set().Add(m)
			}
			return true
		})
		s.MayBuild(s.allocatedBytes * (extrapolatedCount/memberCount - 1))
		if s.elementCount != 3*memberCount {
			t.Fatalf("%d elements are counted, want three for each member", s.elementCount)
		}
		s.elementCount = 3 * extrapolatedCount
		if s.TooMuch() != wantRefused {
			t.Errorf("with %d members and %d MiB of memory, TooMuch is %v", extrapolatedCount, s.Memory()>>20, !wantRefused)
		}
	}
	s = New(c, 1)
	if !s.MayBuild(allocatedBytesMax) || s.MayBuild(1) {
		t.Error("the limit without elements is not allocatedBytesMax")
	}
}
