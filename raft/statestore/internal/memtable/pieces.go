package memtable

import "slices"

// If a table of several megabytes were a slice, each growth would copy all of it
// into newly mapped memory, and a commit would wait for up to a tenth of a
// second. So lists and arenas grow in pieces, and only the first piece is ever copied.
const (
	// pieceLen is the number of elements in a piece of a list.
	pieceLen = 1 << 10
	// arenaPieceBytes is the number of bytes in a piece of an arena.
	arenaPieceBytes = 64 << 10
	// A value of more than arenaLargeBytes gets a piece of its own.
	arenaLargeBytes = arenaPieceBytes / 4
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
	usedPieces := min(len(l.pieces), max(1, (l.len+pieceLen-1)/pieceLen))
	clear(l.pieces[usedPieces:])
	l.pieces = l.pieces[:usedPieces]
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
	// The first piece grows up to arenaPieceBytes. Each other piece has that size or holds one
	// large value.
	pieces [][]byte
	// current is the piece from which small values are allocated.
	current int
	// spares holds free pieces of size arenaPieceBytes from before the last reset.
	spares [][]byte
	// used is the number of bytes in use.
	used int
}

// allocate allocates n bytes with arbitrary content and returns their address.
func (a *arena) allocate(n int) (address uint32) {
	a.used += n
	if len(a.pieces) == 0 {
		a.pieces = append(a.pieces, nil)
	}
	if n > arenaLargeBytes {
		return a.addPiece(make([]byte, n))
	}
	if piece := a.pieces[a.current]; len(piece)+n < arenaPieceBytes { // The comparison is strict, because an address must lie within its piece.
		a.pieces[a.current] = slices.Grow(piece, n)[:len(piece)+n]
		return uint32(a.current*arenaPieceBytes + len(piece))
	}
	a.current = len(a.pieces)
	if last := len(a.spares) - 1; last >= 0 {
		piece := a.spares[last]
		a.spares[last] = nil
		a.spares = a.spares[:last]
		return a.addPiece(piece[:n])
	}
	return a.addPiece(make([]byte, n, arenaPieceBytes))
}

// addPiece adds a piece and returns its address.
func (a *arena) addPiece(piece []byte) (address uint32) {
	a.pieces = append(a.pieces, piece)
	return uint32((len(a.pieces) - 1) * arenaPieceBytes)
}

// bytes returns the n bytes at an address.
func (a *arena) bytes(address, n uint32) []byte {
	return a.pieces[address/arenaPieceBytes][address%arenaPieceBytes:][:n:n]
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
		case cap(piece) == arenaPieceBytes:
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
	return bytes + len(a.spares)*arenaPieceBytes
}
