package repository

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// splitAll feeds data to a splitter in random parts of up to max bytes, and
// returns the pieces.
func splitAll(data []byte, max int) (pieces [][]byte) {
	s := splitter{gear: keys{}.gear()}
	start, has := 0, 0
	for start+has < len(data) {
		next := data[start+has:]
		n, ends := s.cut(has, next[:min(len(next), 1+rand.N(max))])
		has += n
		if ends {
			pieces = append(pieces, data[start:start+has])
			start = start + has
			has = 0
		}
	}
	return append(pieces, data[start:])
}

func TestPiecesDependOnTheContentOnly(t *testing.T) {
	data := make([]byte, 64<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	whole, parts := splitAll(data, len(data)), splitAll(data, 100_000)
	if len(whole) != len(parts) || len(whole) < 64/4 || len(whole) > 64 {
		t.Fatalf("%d pieces, and %d if it comes in parts", len(whole), len(parts))
	}
	known := make(map[string]bool)
	for i, piece := range whole {
		if !bytes.Equal(piece, parts[i]) {
			t.Fatalf("piece %d has %d bytes, and %d if it comes in parts", i, len(piece), len(parts[i]))
		}
		if len(piece) > pieceBytesMax || i < len(whole)-1 && len(piece) < pieceBytesMin {
			t.Errorf("piece %d has %d bytes", i, len(piece))
		}
		known[string(piece)] = true
	}
	changed := 0
	for _, piece := range splitAll(append([]byte("new"), data...), len(data)) {
		if !known[string(piece)] {
			changed += len(piece)
		}
	}
	if changed > 3*pieceBytesMax {
		t.Errorf("3 new bytes change %d bytes of pieces", changed)
	}
}

func TestSameBytesMakeLargePieces(t *testing.T) {
	for i, piece := range splitAll(make([]byte, 20<<20), 1<<20) {
		if len(piece) > pieceBytesMax || i < 2 && len(piece) < pieceBytesMin {
			t.Errorf("piece %d has %d bytes", i, len(piece))
		}
	}
}
