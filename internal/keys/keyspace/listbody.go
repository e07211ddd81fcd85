package keyspace

// listBody is the encoded form of a list. It can grow and shrink at both ends, so that a queue need not be fully
// re-encoded after each program. It never modifies bytes that it has returned.
type listBody struct {
	array []byte
	// array[from:to] holds the encoded elements.
	from, to int
	// array[low:high] may have been returned to callers, and must not be overwritten.
	low, high int
}

func (b *listBody) bytes() []byte { return b.array[b.from:b.to:b.to] }

// add adds the elements of head at the front, and those of tail at the back.
func (b *listBody) add(head, tail [][]byte) {
	headBytes, tailBytes := itemsBytes(head), itemsBytes(tail)
	if headBytes > 0 && (b.from > b.low || b.from < headBytes) || tailBytes > 0 && (b.to < b.high || len(b.array)-b.to < tailBytes) {
		b.move(headBytes, tailBytes)
	}
	b.from -= headBytes
	appendItems(b.array[:b.from], head)
	appendItems(b.array[:b.to], tail)
	b.to += tailBytes
	b.low = min(b.low, b.from)
	b.high = max(b.high, b.to)
}

// move copies the elements to a new array. It leaves at least headBytes free before them, and tailBytes after them.
func (b *listBody) move(headBytes, tailBytes int) {
	elements := b.bytes()
	spare := (headBytes + len(elements) + tailBytes) / listSpare
	from := spare + headBytes
	to := from + len(elements)
	array := make([]byte, to+tailBytes+spare)
	copy(array[from:], elements)
	*b = listBody{array: array, from: from, to: to, low: from, high: to}
}

// A list reserves 1/listSpare of its size as spare room at each end.
const listSpare = 8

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
