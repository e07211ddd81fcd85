package statestore

import "slices"

// If a table of several megabytes were a slice, each growth would copy all of it
// into newly mapped memory, and a commit would wait for up to a tenth of a
// second. So lists and arenas grow in pieces, and only the first piece is ever copied.
const (
	// pieceLen is the number of elements in a piece of a list.
	pieceLen = 1 << 10
	// arenaPiece is the number of bytes in a piece of an arena.
	arenaPiece = 64 << 10
	arenaLarge = arenaPiece / 4
)

// list is a list whose elements do not move, except those of the first piece
// while it grows.
type list[T any] struct {
	// Every piece in use has pieceLen elements, except the last.
	pieces [][]T
	len    int
}

func (l *list[T]) at(i int) *T { return &l.pieces[uint(i)/pieceLen][uint(i)%pieceLen] }

func (l *list[T]) add(x T) {
	n := l.len / pieceLen
	if n == len(l.pieces) {
		var piece []T
		if n > 0 {
			piece = make([]T, 0, pieceLen)
		}
		l.pieces = append(l.pieces, piece)
	}
	l.pieces[n] = append(l.pieces[n], x)
	l.len++
}

// reset empties the list and keeps the memory that was in use.
func (l *list[T]) reset() {
	used := min(len(l.pieces), max(1, (l.len+pieceLen-1)/pieceLen))
	clear(l.pieces[used:])
	l.pieces = l.pieces[:used]
	for i := range l.pieces {
		l.pieces[i] = l.pieces[i][:0]
	}
	l.len = 0
}

func (l *list[T]) capacity() (elements int) {
	for _, piece := range l.pieces {
		elements += cap(piece)
	}
	return elements
}

// arena holds the bytes of keys and values.
type arena struct {
	// The first piece grows up to arenaPiece. Each other piece has that size or holds one
	// large value.
	pieces [][]byte
	// current is the piece from which small values are allocated.
	current int
	// spares holds free pieces of size arenaPiece from before the last reset.
	spares [][]byte
	// used is the number of bytes in use.
	used int
}

// take allocates n bytes with arbitrary content and returns their address.
func (a *arena) take(n int) (at uint32) {
	a.used += n
	if len(a.pieces) == 0 {
		a.pieces = append(a.pieces, nil)
	}
	if n > arenaLarge {
		return a.begin(make([]byte, n))
	}
	if piece := a.pieces[a.current]; len(piece)+n < arenaPiece { // The comparison is strict, because an address must lie within its piece.
		a.pieces[a.current] = slices.Grow(piece, n)[:len(piece)+n]
		return uint32(a.current*arenaPiece + len(piece))
	}
	a.current = len(a.pieces)
	if last := len(a.spares) - 1; last >= 0 {
		piece := a.spares[last]
		a.spares[last] = nil
		a.spares = a.spares[:last]
		return a.begin(piece[:n])
	}
	return a.begin(make([]byte, n, arenaPiece))
}

// begin adds a piece and returns its address.
func (a *arena) begin(piece []byte) (at uint32) {
	a.pieces = append(a.pieces, piece)
	return uint32((len(a.pieces) - 1) * arenaPiece)
}

// bytes returns the n bytes at an address.
func (a *arena) bytes(at, n uint32) []byte {
	return a.pieces[at/arenaPiece][at%arenaPiece:][:n:n]
}

// reset empties the arena. It keeps the memory that was in use, except that of
// large values.
func (a *arena) reset() {
	clear(a.spares)
	a.spares = a.spares[:0]
	for i, piece := range a.pieces {
		switch {
		case i == 0:
			a.pieces[0] = piece[:0]
			continue
		case cap(piece) == arenaPiece:
			a.spares = append(a.spares, piece)
		}
		a.pieces[i] = nil
	}
	a.pieces = a.pieces[:min(1, len(a.pieces))]
	a.current = 0
	a.used = 0
}

func (a *arena) capacity() (bytes int) {
	for _, piece := range a.pieces {
		bytes += cap(piece)
	}
	return bytes + len(a.spares)*arenaPiece
}
