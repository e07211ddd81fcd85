package commands

// firstNonEmpty returns the first non-empty collection among the keys at the argument indexes keyArgs, and its name.
// The call fails if a key before that one has the wrong type.
func firstNonEmpty[T interface{ Len() int }](c *Call, keyArgs []int, open func(*Call, int) T) (collection T, key []byte, ok bool) {
	for _, i := range keyArgs {
		collection = open(c, i)
		if collection.Len() > 0 {
			return collection, c.arg(i), true
		}
	}
	return collection, nil, false
}
