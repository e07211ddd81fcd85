package repository

const (
	pieceBytesMin = 1 << 20
	pieceBytesMax = 8 << 20
	// splitBits: after pieceBytesMin, one byte in 2^splitBits ends the piece, so that pieces have
	// 2 MiB on average.
	splitBits = 20
)

// splitter finds the ends of pieces with a gear hash: its upper bits depend on the last 64 bytes and
// on nothing before them. Where the content is the same again, pieces soon end at the same bytes.
type splitter struct {
	gear *[256]uint64
	hash uint64
}

// cut returns how many of the next bytes belong to a piece that already has some, and whether it
// ends after them.
func (s *splitter) cut(has int, next []byte) (n int, ends bool) {
	next = next[:min(len(next), pieceBytesMax-has)]
	skip := min(max(pieceBytesMin-has, 0), len(next))
	hash, gear := s.hash, s.gear
	for i, b := range next[skip:] {
		hash = hash<<1 + gear[b]
		if hash>>(64-splitBits) == 0 {
			s.hash = 0
			return skip + i + 1, true
		}
	}
	s.hash = hash
	return len(next), has+len(next) == pieceBytesMax // the hash soon forgets what was before
}
