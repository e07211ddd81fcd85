package keyspace

import "bytes"

// spliceMin is the smallest value for which a splice is worth computing.
const spliceMin = 512

// IsSmallRemainder reports whether the change deletes an existing key, or shrinks its value to less than spliceMin.
func (c *Change) IsSmallRemainder() bool {
	return c.Existed && (c.Deleted || !c.Expiry && len(c.Body) < min(len(c.before), spliceMin))
}

// Splice describes the change as an edit of the previous value: at the returned offset, remove cutBytes bytes, and put
// the bytes of insert in their place. It returns false if there was no previous value, or if a splice would save too
// little.
func (c *Change) Splice() (offset, cutBytes int, insert []byte, ok bool) {
	// Always splice a value that shrinks. The write then counts as a removal, which is never refused for lack of space.
	shorter := len(c.Body) < len(c.before)
	if len(c.before) == 0 || len(c.Body) < spliceMin && !shorter {
		return 0, 0, nil, false
	}
	offset = commonPrefixLen(c.before, c.Body)
	before, after := c.before[offset:], c.Body[offset:]
	suffixBytes := commonSuffixLen(before, after)
	insert = after[:len(after)-suffixBytes]
	return offset, len(before) - suffixBytes, insert, shorter || len(insert) < len(c.Body)/2
}

// compareBytes is the chunk size in which values are compared.
const compareBytes = 1 << 10

func commonPrefixLen(a, b []byte) (n int) {
	limit := min(len(a), len(b))
	for n+compareBytes <= limit && bytes.Equal(a[n:n+compareBytes], b[n:n+compareBytes]) {
		n += compareBytes
	}
	for n < limit && a[n] == b[n] {
		n++
	}
	return n
}

func commonSuffixLen(a, b []byte) (n int) {
	limit := min(len(a), len(b))
	for n+compareBytes <= limit && bytes.Equal(a[len(a)-n-compareBytes:len(a)-n], b[len(b)-n-compareBytes:len(b)-n]) {
		n += compareBytes
	}
	for n < limit && a[len(a)-n-1] == b[len(b)-n-1] {
		n++
	}
	return n
}
