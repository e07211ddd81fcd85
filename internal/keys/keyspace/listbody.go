package keyspace

// listBody is the encoded form of a list. It can grow and shrink at both ends, so that a queue need not be fully
// re-encoded after each program. It never modifies bytes that it has returned.
type listBody struct {
	array []byte
	// array[start:end] holds the encoded elements.
	start, end int
	// array[low:high] may have been returned to callers, and must not be overwritten.
	low, high int
}

func (b *listBody) bytes() []byte { return b.array[b.start:b.end:b.end] }

// add adds the elements of head at the front, and those of tail at the back.
func (b *listBody) add(head, tail [][]byte) {
	headBytes, tailBytes := itemsBytes(head), itemsBytes(tail)
	lacksHeadRoom := headBytes > 0 && (b.start > b.low || b.start < headBytes)
	lacksTailRoom := tailBytes > 0 && (b.end < b.high || len(b.array)-b.end < tailBytes)
	if lacksHeadRoom || lacksTailRoom {
		b.reallocate(headBytes, tailBytes)
	}
	b.start -= headBytes
	appendItems(b.array[:b.start], head)
	appendItems(b.array[:b.end], tail)
	b.end += tailBytes
	b.low = min(b.low, b.start)
	b.high = max(b.high, b.end)
}

// reallocate copies the elements to a new array. It leaves at least headBytes free before them, and tailBytes after
// them.
func (b *listBody) reallocate(headBytes, tailBytes int) {
	elements := b.bytes()
	spare := (headBytes + len(elements) + tailBytes) / listSpareDivisor
	start := spare + headBytes
	end := start + len(elements)
	array := make([]byte, end+tailBytes+spare)
	copy(array[start:], elements)
	*b = listBody{array: array, start: start, end: end, low: start, high: end}
}

// A list reserves 1/listSpareDivisor of its size as spare room at each end.
const listSpareDivisor = 8

// appendItems appends all items in place. The destination must have enough capacity.
func appendItems(dst []byte, items [][]byte) {
	for _, item := range items {
		dst = appendItem(dst, item)
	}
}

func itemsBytes(items [][]byte) (n int) {
	for _, item := range items {
		n += itemBytes(item)
	}
	return n
}
