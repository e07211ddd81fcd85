package repository

const (
	pieceBytesMin = 1 << 20
	pieceBytesMax = 8 << 20
	// Beyond pieceBytesMin, each byte ends the piece with a probability of 1/2^splitBits. So the average piece has
	// 2 MiB.
	splitBits = 20
)

// splitter finds piece boundaries with a gear hash, whose upper bits depend only on the last 64 bytes. So the
// boundaries resynchronize soon after a change in the content.
type splitter struct {
	gear *[256]uint64
	hash uint64
}

// cut returns how many bytes of the slice data belong to the current piece, and whether the piece ends there.
// pieceBytes is the piece's size so far.
func (s *splitter) cut(pieceBytes int, data []byte) (n int, isEnd bool) {
	data = data[:min(len(data), pieceBytesMax-pieceBytes)]
	skip := min(max(pieceBytesMin-pieceBytes, 0), len(data))
	hash, gear := s.hash, s.gear
	for i, b := range data[skip:] {
		hash = hash<<1 + gear[b]
		if hash>>(64-splitBits) == 0 {
			s.hash = 0
			return skip + i + 1, true
		}
	}
	s.hash = hash
	// The hash needs no reset at a forced cut, because old bytes soon shift out of it.
	return len(data), pieceBytes+len(data) == pieceBytesMax
}
