package admit

// heapPosition is the position of an element in an indexedHeap.
type heapPosition struct {
	index  int
	inHeap bool
}

func (p *heapPosition) position() *heapPosition { return p }

type heapElement[T any] interface {
	position() *heapPosition
	before(other T) bool
}

// indexedHeap implements heap.Interface for elements that know their position.
type indexedHeap[T heapElement[T]] []T

func (h indexedHeap[T]) Len() int { return len(h) }

func (h indexedHeap[T]) Less(i, j int) bool { return h[i].before(h[j]) }

func (h indexedHeap[T]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].position().index = i
	h[j].position().index = j
}

func (h *indexedHeap[T]) Push(x any) {
	element := x.(T)
	*element.position() = heapPosition{index: len(*h), inHeap: true}
	*h = append(*h, element)
}

func (h *indexedHeap[T]) Pop() any {
	last := len(*h) - 1
	element := (*h)[last]
	clear((*h)[last:])
	*h = (*h)[:last]
	element.position().inHeap = false
	return element
}
