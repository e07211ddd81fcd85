package commands

// firstFilled returns the first of several collections that has elements, and its key. The call fails if a key before it
// has another type.
func firstFilled[T interface{ Len() int }](c *Call, keys []int, open func(*Call, int) T) (found T, key []byte, any bool) {
	for _, i := range keys {
		if found = open(c, i); found.Len() > 0 {
			return found, c.arg(i), true
		}
	}
	return found, nil, false
}
