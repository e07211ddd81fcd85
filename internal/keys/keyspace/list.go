package keyspace

import (
	"bytes"
	"slices"
)

// List is the value of a list. Adding and removing elements is fast at both ends. A small list is stored in its key's
// record. A large one moves to a B-tree whose nodes are separate records, called pages.
type List struct {
	key *Key
	// large holds the elements if they are stored in pages. In that case the fields below are unused.
	large *largeValue
	// array[firstIndex:] holds the elements. The slots before firstIndex are spare room for pushes at the front.
	array      [][]byte
	firstIndex int

	// body is the encoding of the elements, except for those that were pushed at either end since the last encode.
	body listBody
	// pushedFront and pushedBack count those pushed elements, at the front and at the back.
	pushedFront, pushedBack int
	// bytes is the encoded size of all elements.
	bytes int
}

// List returns the key's value as a list, an empty one if the key does not exist. The key must be a list
// or absent.
func (k *Key) List() *List { return open(k, KindList, decodeList) }

func decodeList(k *Key, body []byte) *List {
	if k.pagesID != 0 {
		return &List{key: k, large: decodeLarge(k, body)}
	}
	count := 0
	rest := eachItem(body, func([]byte) { count++ })
	l := &List{key: k}
	l.setItems(nil, count)
	eachItem(body, func(item []byte) { l.array = append(l.array, item) })
	n := len(body) - len(rest)
	l.body = listBody{array: body[:n:n], end: n, high: n}
	l.bytes = n
	return l
}

func (l *List) encode() []byte {
	if l.large != nil {
		return l.large.encode()
	}
	l.body.add(l.items()[:l.pushedFront], l.items()[l.Len()-l.pushedBack:])
	l.pushedFront, l.pushedBack = 0, 0
	return l.body.bytes()
}

// invalidateBody discards body after one of the encoded elements has changed, so that encode starts from scratch.
func (l *List) invalidateBody() {
	l.body = listBody{}
	l.pushedFront = l.Len()
	l.pushedBack = 0
}

func (l *List) isGone() bool { return l.Len() == 0 }

func (l *List) size() int { return l.large.size() }

func (l *List) copyTo(dst *Key) {
	if l.large.copyPages(dst) {
		return
	}
	l.Each(0, false /* backwards */, func(i int, item []byte) bool {
		dst.List().Insert(i, item)
		return !l.key.space.Stopped()
	})
}

// moveToPagesIfLarge moves the elements to pages if they no longer fit in the key's record.
func (l *List) moveToPagesIfLarge() {
	if l.bytes <= inlineBytesMax || !l.key.canHavePages() {
		return
	}
	items := l.items()
	l.large = newLarge(l.key)
	for _, item := range items {
		l.large.first.push(element{value: item})
	}
	l.array = nil
	l.firstIndex = 0
	l.body = listBody{}
	l.bytes = 0
}

func (l *List) items() [][]byte { return l.array[l.firstIndex:] }

// setItems copies items to a new array with capacity for n elements, plus spare room at each end.
func (l *List) setItems(items [][]byte, n int) {
	spare := n/listSpareDivisor + 4
	l.array = make([][]byte, spare, spare+n+spare)
	l.array = append(l.array, items...)
	l.firstIndex = spare
}

// Len is the number of elements.
func (l *List) Len() int {
	if l.large != nil {
		return l.large.first.count
	}
	return len(l.array) - l.firstIndex
}

// At returns the element at an index, which must exist.
func (l *List) At(i int) []byte {
	if l.large != nil {
		e, _ := l.large.first.at(i).element()
		return e.value
	}
	return l.array[l.firstIndex+i]
}

// Put replaces the element at index i, which must exist. It retains item.
func (l *List) Put(i int, item []byte) {
	l.key.touch()
	if l.large != nil {
		l.large.first.replace(l.large.first.at(i), item)
		return
	}
	defer l.moveToPagesIfLarge()
	l.bytes += itemBytes(item) - itemBytes(l.At(i))
	l.array[l.firstIndex+i] = item
	l.invalidateBody()
}

// Insert adds an element before index i, where 0 <= i <= Len(). It retains item.
func (l *List) Insert(i int, item []byte) {
	l.key.touch()
	if l.large != nil {
		l.large.first.insert(l.large.first.at(i), element{value: item})
		return
	}
	defer l.moveToPagesIfLarge()
	l.bytes += itemBytes(item)
	if l.firstIndex == 0 || len(l.array) == cap(l.array) {
		l.setItems(l.items(), l.Len())
	}
	switch i {
	case 0:
		l.firstIndex--
		l.array[l.firstIndex] = item
		l.pushedFront++
	case l.Len():
		l.array = append(l.array, item)
		l.pushedBack++
	default:
		l.array = slices.Insert(l.array, l.firstIndex+i, item)
		l.invalidateBody()
	}
}

// Remove removes n elements starting at index i. They must exist.
func (l *List) Remove(i, n int) {
	if n == 0 {
		return
	}
	l.key.touch()
	if l.large != nil {
		l.large.first.removeSpan(i, n)
		return
	}
	l.bytes -= itemsBytes(l.items()[i : i+n])
	from := l.firstIndex + i
	switch {
	case i == 0:
		l.body.start += itemsBytes(l.encodedItems(0, n))
		l.pushedFront = max(l.pushedFront-n, 0)
		l.pushedBack = min(l.pushedBack, l.Len()-n)
		clear(l.array[from : from+n])
		l.firstIndex += n
	case i+n == l.Len():
		l.body.end -= itemsBytes(l.encodedItems(i, i+n))
		l.pushedFront = min(l.pushedFront, i)
		l.pushedBack = max(l.pushedBack-n, 0)
		l.array = slices.Delete(l.array, from, from+n)
	default:
		l.array = slices.Delete(l.array, from, from+n)
		l.invalidateBody()
	}
}

// encodedItems returns the elements in the index range [from, to) that are already in body.
func (l *List) encodedItems(from, to int) [][]byte {
	from = max(from, l.pushedFront)
	to = min(to, l.Len()-l.pushedBack)
	return l.items()[from:max(from, to)]
}

// RemoveEqual removes up to limit elements that equal item, and returns their number. It searches from the front, or
// from the back if backwards is true.
func (l *List) RemoveEqual(item []byte, limit int, backwards bool) (removedCount int) {
	if l.large != nil {
		return l.removeEqual(item, limit, backwards)
	}
	if backwards {
		slices.Reverse(l.items())
		defer func() { slices.Reverse(l.items()) }()
	}
	keptItems := slices.DeleteFunc(l.items(), func(e []byte) bool {
		if removedCount == limit || !bytes.Equal(e, item) {
			return false
		}
		l.key.touch()
		l.bytes -= itemBytes(e)
		removedCount++
		return true
	})
	if removedCount > 0 {
		l.array = l.array[:l.firstIndex+len(keptItems)]
		l.invalidateBody()
	}
	return removedCount
}

// Each visits the elements in either direction, starting at index i, until visit returns false. visit must not change
// the list.
func (l *List) Each(i int, backwards bool, visit func(i int, item []byte) bool) {
	step := 1
	if backwards {
		step = -1
	}
	if l.large != nil {
		if i >= 0 && i < l.Len() {
			l.large.first.each(l.large.first.at(i), backwards, func(e element) bool {
				i += step
				return visit(i-step, e.value)
			})
		}
		return
	}
	for ; i >= 0 && i < l.Len() && visit(i, l.At(i)); i += step {
	}
}

// removeEqual implements RemoveEqual for a list that has pages.
func (l *List) removeEqual(item []byte, limit int, backwards bool) int {
	var equalIndexes []int
	start := 0
	if backwards {
		start = l.Len() - 1
	}
	l.Each(start, backwards, func(i int, e []byte) bool {
		if len(equalIndexes) < limit && bytes.Equal(e, item) {
			equalIndexes = append(equalIndexes, i)
		}
		return len(equalIndexes) < limit
	})
	if backwards {
		slices.Reverse(equalIndexes)
	}
	l.large.first.removeRanks(equalIndexes)
	return len(equalIndexes)
}
