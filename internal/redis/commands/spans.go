package commands

// indexRange is an inclusive range of indexes, as clients specify it. Negative indexes count from the end.
type indexRange struct{ first, last int64 }

// indexRangeArg parses arguments i and i+1 as a range.
func (c *Call) indexRangeArg(i int) indexRange { return indexRange{c.intArg(i), c.intArg(i + 1)} }

// resolve resolves the range for a sequence of n elements, and returns it as [from, to).
func (r indexRange) resolve(n int) (from, to int) {
	length := int64(n)
	if r.first < 0 {
		r.first = max(r.first+length, 0)
	}
	if r.last < 0 {
		r.last += length
	}
	r.last = min(r.last, length-1)
	if r.first > r.last {
		return 0, 0
	}
	return int(r.first), int(r.last) + 1
}
