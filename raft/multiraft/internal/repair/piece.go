package repair

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Reasons why a replica cannot be read. The rules treat any other error like ErrLags.
var (
	ErrLags      = errors.New("it has not caught up with the log")
	ErrBehindLog = errors.New("it waits for a full copy")
	ErrHalted    = errors.New("it waits for a repair")
)

// Source is what the reads at one checkpoint have shown about a replica. A checkpoint is a log index at which all replicas
// keep a view of their state, so that they can be compared, or repaired from each other.
type Source struct {
	Member raft.Member
	// Err is the first read error. Later reads return it at once, so that a slow replica costs only one timeout.
	Err error
	// Unconfirmed is true if a read has shown that the replica is marked as unconfirmed: it has copied records that no
	// further replica could check.
	Unconfirmed bool
}

// needsCopy reports whether the replica cannot reach any checkpoint until it gets a snapshot or a repair.
func (s *Source) needsCopy() bool {
	return errors.Is(s.Err, ErrHalted) || errors.Is(s.Err, ErrBehindLog)
}

// isAbsent reports whether a read has failed, but the replica may answer at a later checkpoint.
func (s *Source) isAbsent() bool { return s.Err != nil && !s.needsCopy() }

// Piece is the result of one read: the first records of a key range, or only their digest. Next is the key at which to
// continue. The fields are those of transport.Piece, which describes the others.
type Piece struct {
	Status      PieceStatus
	Next        []byte
	Digest      uint64
	Bytes       int64
	Records     []Record
	Resume      []byte
	Damaged     bool
	Unconfirmed bool
}

// Record is a key of a replica's state, with its value.
type Record struct{ Key, Value []byte }

// PieceStatus says how far a replica could read. A halted replica returns no piece, but ErrHalted.
type PieceStatus uint8

const (
	// PieceRead means that the replica has read what was asked for.
	PieceRead PieceStatus = iota
	// PieceUnreadable means that the piece ends early, because the data from Next on is damaged.
	PieceUnreadable
	// PiecePending means that the replica has not reached the checkpoint yet. The caller should ask again.
	PiecePending
)

// Ends reports whether the piece is the last one of the range from whose start it was read.
func (p Piece) Ends(keys statestore.KeyRange) bool {
	return p.Next == nil || bytes.Equal(p.Next, keys.Hi)
}

// recordOverheadBytes is added to the size of each record, so that a piece of tiny records is bounded too.
const recordOverheadBytes = 32

// PieceSum computes Piece.Digest and Piece.Bytes. The results must be identical in all releases.
type PieceSum struct {
	hash  *xxhash.Digest
	bytes int64
}

// NewPieceSum returns the sum of no records.
func NewPieceSum() *PieceSum { return &PieceSum{hash: xxhash.New()} }

// Add adds the next record.
func (s *PieceSum) Add(key, value []byte) {
	var lengths [8]byte
	binary.BigEndian.PutUint32(lengths[:], uint32(len(key)))
	binary.BigEndian.PutUint32(lengths[4:], uint32(len(value)))
	_, _ = s.hash.Write(lengths[:])
	_, _ = s.hash.Write(key)
	_, _ = s.hash.Write(value)
	s.bytes += int64(len(key) + len(value) + recordOverheadBytes)
}

// Digest returns the hash of the records so far.
func (s *PieceSum) Digest() uint64 { return s.hash.Sum64() }

// Bytes returns the size of the records so far.
func (s *PieceSum) Bytes() int64 { return s.bytes }

// DigestOf returns the digest of a piece with these records.
func DigestOf(records []Record) uint64 {
	sum := NewPieceSum()
	for _, r := range records {
		sum.Add(r.Key, r.Value)
	}
	return sum.Digest()
}

// ResumeAfter returns the first key after failedKey at which reading may succeed again, or nil. The last key of an
// unreadable range is usually the readable key that follows the damaged block. Reading resumes at that key rather than
// after it, because this replica may have the key's last good copy.
func ResumeAfter(failedKey []byte, unreadable []statestore.KeyRange) []byte {
	for _, badRange := range unreadable {
		for _, key := range [][]byte{bytes.TrimSuffix(badRange.Hi, []byte{0}), badRange.Hi} {
			if bytes.Compare(key, failedKey) > 0 {
				return key
			}
		}
	}
	return nil
}

// IsStrictlyInside reports whether a key lies strictly between the bounds of a range. It returns false for a nil key.
func IsStrictlyInside(key []byte, keys statestore.KeyRange) bool {
	return bytes.Compare(key, keys.Lo) > 0 && (keys.Hi == nil || bytes.Compare(key, keys.Hi) < 0)
}

// UpTo returns the part of a range that lies before the key next, at which a piece has ended. If next is nil, that is
// the whole range.
func UpTo(keys statestore.KeyRange, next []byte) statestore.KeyRange {
	if next != nil {
		keys.Hi = next
	}
	return keys
}
