package machine

// ring is a queue of bytes. It consists of pieces of historyBytesMin bytes, so it can grow
// without moving its content, and pieces freed at the front are reused at the end.
type ring struct {
	// pieces[0] holds the byte at offset start.
	pieces [][]byte
	// start and end delimit the content. Offsets count from the first byte ever written, and never wrap.
	start, end uint64
}

func (r *ring) len() int      { return int(r.end - r.start) }
func (r *ring) capacity() int { return len(r.pieces) * historyBytesMin }

// freeBytes is how many bytes fit without growing.
func (r *ring) freeBytes() int { return r.capacity() - int(r.start%historyBytesMin) - r.len() }

func (r *ring) grow() { r.pieces = append(r.pieces, make([]byte, historyBytesMin)) }

// put appends bytes. There must be room for them.
func (r *ring) put(b []byte) {
	for len(b) > 0 {
		n := copy(r.bytesAt(r.end), b)
		b = b[n:]
		r.end += uint64(n)
	}
}

// get copies the bytes at an offset.
func (r *ring) get(offset uint64, buf []byte) {
	for len(buf) > 0 {
		n := copy(buf, r.bytesAt(offset))
		buf = buf[n:]
		offset += uint64(n)
	}
}

// bytesAt returns the bytes from the given offset to the end of its piece.
func (r *ring) bytesAt(offset uint64) []byte {
	i := offset - r.start + r.start%historyBytesMin
	return r.pieces[i/historyBytesMin][i%historyBytesMin:]
}

// drop removes the first n bytes.
func (r *ring) drop(n int) {
	freedPieces := (int(r.start%historyBytesMin) + n) / historyBytesMin
	r.pieces = append(r.pieces[freedPieces:], r.pieces[:freedPieces]...)
	r.start += uint64(n)
}

// clear removes everything. The next bytes begin a new piece.
func (r *ring) clear() {
	r.drop(r.len())
	if usedBytes := int(r.start % historyBytesMin); usedBytes > 0 {
		r.end += uint64(historyBytesMin - usedBytes)
		r.drop(historyBytesMin - usedBytes)
	}
}
