package commands

// indexRange is a range of indexes as clients give it: both ends count, and negative ones count from the end.
type indexRange struct{ first, last int64 }

// span parses arguments i and i+1 as a range.
func (c *Call) span(i int) indexRange { return indexRange{c.int(i), c.int(i + 1)} }

// of returns what the range selects of n elements: those from index from up to and without index to.
func (s indexRange) of(n int) (from, to int) {
	length := int64(n)
	if s.first < 0 {
		s.first = max(s.first+length, 0)
	}
	if s.last < 0 {
		s.last += length
	}
	s.last = min(s.last, length-1)
	if s.first > s.last {
		return 0, 0
	}
	return int(s.first), int(s.last) + 1
}
