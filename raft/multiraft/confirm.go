package multiraft

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

var errDisputed = errors.New("the replicas disagree about the damaged range")

// confirm compares the records of s with a piece that another replica has read from the start of the given range. It
// returns errDisputed if the readable records differ. It skips damaged parts of s in exponentially growing steps, because
// failed reads are slow. The result isComplete is true if s could read the whole piece.
func (s *source) confirm(ctx context.Context, keys statestore.KeyRange, piece transport.Piece) (isComplete bool, err error) {
	if piece.Next != nil {
		keys.Hi = piece.Next
	}
	records := piece.Records
	for skipCount := 1; ; skipCount = min(2*skipCount, pieceBytes) {
		ownPiece, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: math.MaxInt64, DigestOnly: true})
		if err != nil {
			return false, nil
		}
		n := len(records)
		if ownPiece.Status == transport.PieceUnreadable {
			n = countBefore(records, ownPiece.Next)
		}
		if ownPiece.Digest != digestOf(records[:n]) {
			return false, errDisputed
		}
		if ownPiece.Status == transport.PieceRead {
			// skipCount is 1 only in the first iteration, when nothing has been skipped yet.
			return skipCount == 1, nil
		}
		skipped := keys
		if n+skipCount < len(records) {
			skipped.Hi = records[n+skipCount].Key
		}
		if isStrictlyInside(ownPiece.Resume, skipped) {
			skipped.Hi = ownPiece.Resume
		}
		// Stop if the damage extends to the end of the range.
		if !isStrictlyInside(skipped.Hi, keys) {
			return false, nil
		}
		keys.Lo = skipped.Hi
		records = records[countBefore(records, keys.Lo):]
	}
}

// contradicts reports whether any readable record of s in the range differs from the records of the other source.
func (s *source) contradicts(ctx context.Context, other *source, keys statestore.KeyRange) bool {
	for s.err == nil {
		piece, err := other.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: pieceBytes})
		if err != nil || piece.Status != transport.PieceRead {
			break
		}
		if _, err := s.confirm(ctx, keys, piece); err != nil {
			return true
		}
		if !isStrictlyInside(piece.Next, keys) {
			break
		}
		keys.Lo = piece.Next
	}
	return false
}

// countBefore returns the number of records before key. The records must be sorted.
func countBefore(records []transport.Record, key []byte) int {
	n, _ := slices.BinarySearchFunc(records, key, func(r transport.Record, key []byte) int { return bytes.Compare(r.Key, key) })
	return n
}

// isStrictlyInside reports whether a key lies strictly between the bounds of a range. It returns false for a nil key.
func isStrictlyInside(key []byte, keys statestore.KeyRange) bool {
	return bytes.Compare(key, keys.Lo) > 0 && (keys.Hi == nil || bytes.Compare(key, keys.Hi) < 0)
}
