package commands

// indexRange is an inclusive range of indexes, as clients specify it. Negative indexes count from the end.
type indexRange struct{ first, last int64 }

// indexRangeArg parses arguments i and i+1 as a range.
func (c *Call) indexRangeArg(i int) indexRange { return indexRange{c.intArg(i), c.intArg(i + 1)} }

// resolve resolves the range for a sequence of n elements, and returns it as [from, to).
func (s indexRange) resolve(n int) (from, to int) {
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
