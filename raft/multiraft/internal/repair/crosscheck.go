package repair

import (
	"bytes"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// skipCountMax limits the records that a CrossCheck skips at once. No piece has that many.
const skipCountMax = 512 << 10

// Agreement is what a replica says about a piece that another replica has read.
type Agreement uint8

const (
	// Abstains means that the replica could not read the whole piece, and agrees with what it could read.
	Abstains Agreement = iota
	// Confirms means that the replica has read the whole piece, and has the same records.
	Confirms
	// Contradicts means that the readable records of the replica differ from the piece.
	Contradicts
)

// CrossCheck compares the records of a possibly damaged replica with a piece: the records of a bounded key range that
// another replica has read. A repair uses it so that it does not copy wrong records. It skips the damaged parts in
// exponentially growing steps, because failed reads are slow.
type CrossCheck struct {
	// keys is the range that is left to compare, and records holds the records of the piece in that range.
	keys    statestore.KeyRange
	records []Record
	// skipCount is the number of records to skip at the next damage.
	skipCount int
}

// NewCrossCheck returns the check of a piece that was read from the start of the given range.
func NewCrossCheck(keys statestore.KeyRange, piece Piece) *CrossCheck {
	return &CrossCheck{keys: UpTo(keys, piece.Next), records: piece.Records, skipCount: 1}
}

// Keys returns the range whose digest the replica must read next, without a limit on its size. If that read fails, the
// replica abstains.
func (c *CrossCheck) Keys() statestore.KeyRange { return c.keys }

// Step takes the replica's own piece of Keys. If isDone is false, the replica must read again.
func (c *CrossCheck) Step(ownPiece Piece) (agreement Agreement, isDone bool) {
	n := len(c.records)
	if ownPiece.Status == PieceUnreadable {
		n = countBefore(c.records, ownPiece.Next)
	}
	// skipCount is 1 only in the first step, when nothing has been skipped yet.
	hasSkipped := c.skipCount > 1
	switch {
	case ownPiece.Digest != DigestOf(c.records[:n]):
		return Contradicts, true
	case ownPiece.Status == PieceRead && hasSkipped:
		return Abstains, true
	case ownPiece.Status == PieceRead:
		return Confirms, true
	}
	skipped := c.keys
	if n+c.skipCount < len(c.records) {
		skipped.Hi = c.records[n+c.skipCount].Key
	}
	if IsStrictlyInside(ownPiece.Resume, skipped) {
		skipped.Hi = ownPiece.Resume
	}
	// Stop if the damage extends to the end of the range.
	if !IsStrictlyInside(skipped.Hi, c.keys) {
		return Abstains, true
	}
	c.keys.Lo = skipped.Hi
	c.records = c.records[countBefore(c.records, c.keys.Lo):]
	c.skipCount = min(2*c.skipCount, skipCountMax)
	return Abstains, false
}

// countBefore returns the number of records before key. The records must be sorted.
func countBefore(records []Record, key []byte) int {
	n, _ := slices.BinarySearchFunc(records, key, func(r Record, key []byte) int { return bytes.Compare(r.Key, key) })
	return n
}
