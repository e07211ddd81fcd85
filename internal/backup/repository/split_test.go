package repository

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// splitAll feeds data to a splitter in random parts of up to partBytesMax bytes, and returns the pieces.
func splitAll(data []byte, partBytesMax int) (pieces [][]byte) {
	s := splitter{gear: keys{}.gearTable()}
	start, pieceBytes := 0, 0
	for start+pieceBytes < len(data) {
		next := data[start+pieceBytes:]
		n, ends := s.cut(pieceBytes, next[:min(len(next), 1+rand.N(partBytesMax))])
		pieceBytes += n
		if ends {
			pieces = append(pieces, data[start:start+pieceBytes])
			start = start + pieceBytes
			pieceBytes = 0
		}
	}
	return append(pieces, data[start:])
}

func TestPiecesDependOnTheContentOnly(t *testing.T) {
	data := make([]byte, 64<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	piecesAtOnce, piecesInParts := splitAll(data, len(data)), splitAll(data, 100_000)
	if len(piecesAtOnce) != len(piecesInParts) || len(piecesAtOnce) < 64/4 || len(piecesAtOnce) > 64 {
		t.Fatalf("got %d pieces, and %d if the data comes in parts; want the same number, from 16 to 64", len(piecesAtOnce), len(piecesInParts))
	}
	knownPieces := make(map[string]bool)
	for i, piece := range piecesAtOnce {
		if !bytes.Equal(piece, piecesInParts[i]) {
			t.Fatalf("piece %d has %d bytes, and %d if the data comes in parts", i, len(piece), len(piecesInParts[i]))
		}
		isTooSmall := i < len(piecesAtOnce)-1 && len(piece) < pieceBytesMin
		if len(piece) > pieceBytesMax || isTooSmall {
			t.Errorf("piece %d has %d bytes, want from pieceBytesMin to pieceBytesMax", i, len(piece))
		}
		knownPieces[string(piece)] = true
	}
	changedBytes := 0
	for _, piece := range splitAll(append([]byte("new"), data...), len(data)) {
		if !knownPieces[string(piece)] {
			changedBytes += len(piece)
		}
	}
	if changedBytes > 3*pieceBytesMax {
		t.Errorf("3 new bytes change %d bytes of pieces", changedBytes)
	}
}

func TestUniformDataMakesLargePieces(t *testing.T) {
	for i, piece := range splitAll(make([]byte, 20<<20), 1<<20) {
		isTooSmall := i < 2 && len(piece) < pieceBytesMin
		if len(piece) > pieceBytesMax || isTooSmall {
			t.Errorf("piece %d has %d bytes, want from pieceBytesMin to pieceBytesMax", i, len(piece))
		}
	}
}
