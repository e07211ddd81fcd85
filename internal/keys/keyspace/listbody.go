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

// add adds elements at both ends.
func (b *listBody) add(head, tail [][]byte) {
	before, after := itemsBytes(head), itemsBytes(tail)
	if before > 0 && (b.from > b.low || b.from < before) || after > 0 && (b.to < b.high || len(b.array)-b.to < after) {
		b.move(before, after)
	}
	b.from -= before
	appendItems(b.array[:b.from], head)
	appendItems(b.array[:b.to], tail)
	b.to += after
	b.low = min(b.low, b.from)
	b.high = max(b.high, b.to)
}

// move copies the elements to a new array, leaving at least the given numbers of bytes free before and after them.
func (b *listBody) move(before, after int) {
	elements := b.bytes()
	spare := (before + len(elements) + after) / listSpare
	from := spare + before
	to := from + len(elements)
	array := make([]byte, to+after+spare)
	copy(array[from:], elements)
	*b = listBody{array: array, from: from, to: to, low: from, high: to}
}

// A list reserves 1/listSpare of its size as spare room at each end.
const listSpare = 8

// appendItems appends all items in place. The destination must have enough capacity.
func appendItems(to []byte, items [][]byte) {
	for _, item := range items {
		to = appendItem(to, item)
	}
}

func itemsBytes(items [][]byte) (n int) {
	for _, item := range items {
		n += itemBytes(item)
	}
	return n
}
