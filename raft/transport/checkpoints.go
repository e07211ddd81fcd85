package transport

import (
	"context"

	"github.com/flotilla-kv/flotilla/raft"
)

// Checkpoints lets other nodes read the replicas of one node, to compare and repair them. A checkpoint is a log entry at
// which each replica of a group keeps a read-only view of its state. So all can be read at the same index, piece by piece.
type Checkpoints interface {
	// TakeCheckpoint appends a checkpoint entry to the log of a group that the
	// node leads, and returns its index. It does not wait for the commit. The
	// argument holder is a replica that must stop applying entries at that index,
	// or 0 if there is none.
	TakeCheckpoint(ctx context.Context, group raft.GroupID, holder raft.ReplicaID) (raft.Index, error)
	// ReadCheckpoint returns the first records of a key range, as they were at the
	// checkpoint.
	ReadCheckpoint(ctx context.Context, c Checkpoint, req PieceRequest) (Piece, error)
	// ReleaseCheckpoint says that the checkpoint is not needed any more, and
	// reports the result of comparing it.
	ReleaseCheckpoint(ctx context.Context, c Checkpoint, outcome Outcome) error
}

// Outcome is the result of comparing a checkpoint with those of other replicas. The zero value means that there is no
// result.
type Outcome struct {
	// Different is true if the content differs from that of a majority of the voters.
	Different bool
	// Unanimous is true if all voters have the same records in [Lo, Hi). A nil bound means no bound.
	Unanimous bool
	Lo, Hi    []byte
}

// Checkpoint identifies the state of one replica at one index.
type Checkpoint struct {
	Replica raft.ReplicaKey
	Index   raft.Index
}

// PieceRequest asks for the first records in [Lo, Hi). A nil bound means no bound.
type PieceRequest struct {
	Lo, Hi []byte
	// BytesMax limits the size of the piece. The last record may exceed the limit.
	BytesMax int64
	// DigestOnly leaves Piece.Records empty.
	DigestOnly bool
	// Paced is true if the read is background work, which may pause for clients.
	Paced bool
}

// Piece holds the first records of a range. Undamaged replicas with equal states return equal pieces.
type Piece struct {
	Status PieceStatus
	// Next is where the following piece begins. With PieceRead, it is nil if the piece reaches the end of the range.
	Next []byte
	// Digest is a hash of the records, and Bytes is their size.
	Digest  uint64
	Bytes   int64
	Records []Record
	// Resume is a key after Next from which a read may succeed again. It is nil unless the status is PieceUnreadable
	// and the replica knows where that damage ends.
	Resume []byte
	// Damaged is true if the replica knows of damage anywhere in its state.
	Damaged bool
	// Unconfirmed is true if a repair has copied records from or to this replica
	// without a third replica confirming them. If the replica then agrees with
	// another one, that proves little, because one of them may have copied from
	// the other.
	Unconfirmed bool
}

// Record is a key of a replica's state, with its value.
type Record struct{ Key, Value []byte }

// PieceStatus says how far a replica could read.
type PieceStatus uint32

const (
	// PieceRead means that the replica has read what was asked for.
	PieceRead PieceStatus = iota
	// PieceUnreadable means that the piece ends early, because the data from Next on is damaged.
	PieceUnreadable
	// PiecePending means that the replica has not reached the checkpoint yet. The caller should ask again.
	PiecePending
	// PieceHalted means that the replica waits for a repair, and will not reach the checkpoint.
	PieceHalted
)
