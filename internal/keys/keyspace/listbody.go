package keyspace

// listBody is a list's stored form, which grows and shrinks at both ends. A queue does not have to be encoded as
// a whole after each program. The bytes that it has returned never change.
type listBody struct {
	array     []byte
	from, to  int // the elements
	low, high int // what was returned so far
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
	b.low, b.high = min(b.low, b.from), max(b.high, b.to)
}

// move moves the elements to a new array, with so much room before and after them, and some more for the next
// ones.
func (b *listBody) move(before, after int) {
	elements := b.bytes()
	spare := (before + len(elements) + after) / listSpare
	from := spare + before
	to := from + len(elements)
	array := make([]byte, to+after+spare)
	copy(array[from:], elements)
	*b = listBody{array: array, from: from, to: to, low: from, high: to}
}

// listSpare says how much room a list has for more at each end: this part of its size.
const listSpare = 8

// appendItems appends all items in place: to has room for them.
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
