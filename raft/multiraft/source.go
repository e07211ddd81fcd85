package multiraft

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/stride"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

const (
	// checkpointWait is how long a replica may take to reach a checkpoint.
	checkpointWait = 5 * time.Second
	// sourceWait is how long another replica may take to reach a checkpoint that this node has already reached. It is
	// short, because a replica applies nothing while it is being patched.
	sourceWait = time.Second
	// pieceTimeout limits the read of one piece.
	pieceTimeout = 20 * time.Second
	// pollPauseMax is the longest pause of Host.poll.
	pollPauseMax = 50 * time.Millisecond
)

var (
	errNodeDown     = errors.New("its node is down")
	errGarbledPiece = errors.New("its records do not match their digest")
)

// source reads the state of one replica, on any node, for a comparison or a repair. It reads the view that the replica
// keeps at a checkpoint (an agreed log index), in pieces: bounded batches of records, or their digests.
type source struct {
	repair.Source
	h  *Host
	id transport.Checkpoint
	// stride is the size of the next piece of records.
	stride stride.Stride
}

// sources lists replicas that are read at the same index.
type sources []*source

// of returns the source that a step of package repair has named.
func (ss sources) of(named *repair.Source) *source {
	return ss[slices.IndexFunc(ss, func(s *source) bool { return &s.Source == named })]
}

func (h *Host) newSource(group raft.GroupID, m raft.Member, index raft.Index) *source {
	key := raft.ReplicaKey{Group: group, Replica: m.Replica}
	return &source{
		Source: repair.Source{Member: m}, h: h, id: transport.Checkpoint{Replica: key, Index: index},
		stride: stride.New(pieceBytes, pieceBytesMax),
	}
}

func (h *Host) checkpointsOf(node raft.NodeID) transport.Checkpoints {
	if node == h.opts.Self {
		return h
	}
	return h.opts.Peers(node)
}

// read returns a piece with the status PieceRead or PieceUnreadable. It waits until the replica has reached the checkpoint.
func (s *source) read(ctx context.Context, req transport.PieceRequest) (piece repair.Piece, err error) {
	if s.Err != nil {
		return piece, s.Err
	}
	s.Err = s.h.poll(ctx, sourceWait, func() (done bool, err error) {
		piece, err = s.readOnce(ctx, req)
		return piece.Status != repair.PiecePending, err
	})
	s.Unconfirmed = s.Unconfirmed || piece.Unconfirmed
	return piece, s.Err
}

// readRecords reads the first records of a range, as many as suit the link.
func (s *source) readRecords(ctx context.Context, keys statestore.KeyRange) (repair.Piece, error) {
	began := s.h.now()
	piece, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: int64(s.stride.Bytes())})
	s.stride.Observe(s.h.now().Sub(began), int(piece.Bytes))
	return piece, err
}

func (s *source) readOnce(ctx context.Context, req transport.PieceRequest) (repair.Piece, error) {
	if !s.h.alive(s.Member.Node) {
		return repair.Piece{}, errNodeDown
	}
	ctx, cancel := s.h.withTimeout(ctx, pieceTimeout)
	defer cancel()
	answer, err := s.h.checkpointsOf(s.Member.Node).ReadCheckpoint(ctx, s.id, req)
	piece := pieceOf(answer)
	switch {
	case err != nil || answer.Status == transport.PiecePending:
		return piece, err
	case answer.Status == transport.PieceHalted:
		return piece, repair.ErrHalted
	case !req.DigestOnly && repair.DigestOf(piece.Records) != piece.Digest:
		return piece, errGarbledPiece
	}
	return piece, nil
}

// pieceOf translates a replica's answer for package repair.
func pieceOf(answer transport.Piece) repair.Piece {
	piece := repair.Piece{
		Next: answer.Next, Digest: answer.Digest, Bytes: answer.Bytes, Resume: answer.Resume,
		Damaged: answer.Damaged, Unconfirmed: answer.Unconfirmed,
	}
	switch answer.Status {
	case transport.PieceRead:
		piece.Status = repair.PieceRead
	case transport.PieceUnreadable:
		piece.Status = repair.PieceUnreadable
	default:
		piece.Status = repair.PiecePending
	}
	piece.Records = make([]repair.Record, len(answer.Records))
	for i, record := range answer.Records {
		piece.Records[i] = repair.Record(record)
	}
	return piece
}

// crossCheck compares the records of s with a piece that another replica has read from the start of the given range.
func (s *source) crossCheck(ctx context.Context, keys statestore.KeyRange, piece repair.Piece) repair.Agreement {
	check := repair.NewCrossCheck(keys, piece)
	for {
		keys := check.Keys()
		ownPiece, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: math.MaxInt64, DigestOnly: true})
		if err != nil {
			return repair.Abstains
		}
		if agreement, isDone := check.Step(ownPiece); isDone {
			return agreement
		}
	}
}

// contradicts reports whether any readable record of s in the range differs from the records of the other source.
func (s *source) contradicts(ctx context.Context, other *source, keys statestore.KeyRange) bool {
	for s.Err == nil {
		piece, err := other.readRecords(ctx, keys)
		if err != nil || piece.Status != repair.PieceRead {
			break
		}
		if s.crossCheck(ctx, keys, piece) == repair.Contradicts {
			return true
		}
		if !repair.IsStrictlyInside(piece.Next, keys) {
			break
		}
		keys.Lo = piece.Next
	}
	return false
}

// release tells the replica the outcome, and makes it close its view. If that fails, the view is closed once it has
// been idle for a while.
func (s *source) release(ctx context.Context, outcome transport.Outcome) error {
	if !s.h.alive(s.Member.Node) {
		return errNodeDown
	}
	ctx, cancel := s.h.withTimeout(ctx, checkpointWait)
	defer cancel()
	return s.h.checkpointsOf(s.Member.Node).ReleaseCheckpoint(ctx, s.id, outcome)
}

// poll calls the function attempt, with growing pauses, until it reports that it is done or fails. Once the timeout has
// passed, poll tries one last time and then returns repair.ErrLags.
func (h *Host) poll(ctx context.Context, timeout time.Duration, attempt func() (done bool, err error)) error {
	deadline := h.now().Add(timeout)
	for pause := time.Millisecond; ; pause = min(2*pause, pollPauseMax) {
		isLast := !h.now().Before(deadline)
		if done, err := attempt(); done || err != nil {
			return err
		}
		if isLast {
			return repair.ErrLags
		}
		if err := h.opts.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// withTimeout sets the timeout for a call to a peer. With Options.Manual it sets none: a simulation must not depend on
// real timers, and enforces timeouts itself.
func (h *Host) withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if h.opts.Manual {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}
