package keyspace

import "bytes"

// spliceBytesMin is the smallest value for which a splice is worth computing.
const spliceBytesMin = 512

// IsSmallRemainder reports whether the change deletes an existing key, or shrinks its value to less than
// spliceBytesMin.
func (c *Change) IsSmallRemainder() bool {
	hasShrunk := !c.Expiry && len(c.Body) < min(len(c.oldBody), spliceBytesMin)
	return c.Existed && (c.Deleted || hasShrunk)
}

// Splice describes the change as an edit of the previous value: at the returned offset, remove cutBytes bytes, and put
// newBytes in their place. It returns false if there was no previous value, or if a splice would save too little.
func (c *Change) Splice() (offset, cutBytes int, newBytes []byte, ok bool) {
	// Always splice a value that shrinks. The write then counts as a removal, which is never refused for lack of space.
	isShorter := len(c.Body) < len(c.oldBody)
	savesTooLittle := len(c.Body) < spliceBytesMin && !isShorter
	if len(c.oldBody) == 0 || savesTooLittle {
		return 0, 0, nil, false
	}
	offset = commonPrefixLen(c.oldBody, c.Body)
	oldRest, newRest := c.oldBody[offset:], c.Body[offset:]
	suffixBytes := commonSuffixLen(oldRest, newRest)
	newBytes = newRest[:len(newRest)-suffixBytes]
	return offset, len(oldRest) - suffixBytes, newBytes, isShorter || len(newBytes) < len(c.Body)/2
}

// compareBytes is the chunk size in which values are compared. It must be well below the size of a page, because the
// last chunk is compared byte by byte.
const compareBytes = 64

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
