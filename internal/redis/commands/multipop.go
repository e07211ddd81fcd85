package commands

// firstNonEmpty returns the first non-empty collection among keys, and its name. The call fails if an earlier key has
// the wrong type.
func firstNonEmpty[T interface{ Len() int }](c *Call, keys []int, open func(*Call, int) T) (found T, key []byte, ok bool) {
	for _, i := range keys {
		found = open(c, i)
		if found.Len() > 0 {
			return found, c.arg(i), true
		}
	}
	return found, nil, false
}
