package multiraft

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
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
	errLags         = errors.New("it has not caught up with the log")
	errBehindLog    = errors.New("it waits for a full copy")
	errHalted       = errors.New("it waits for a repair")
	errGarbledPiece = errors.New("its records do not match their digest")
)

// source is a replica whose checkpoint this host reads. It may be on any node.
type source struct {
	h      *Host
	member raft.Member
	id     transport.Checkpoint
	// err is the first read error. Later reads return it at once, so that a slow replica costs only one timeout.
	err error
	// unconfirmed is true if a read has shown that the replica is marked as unconfirmed: it has copied records that no
	// further replica could check.
	unconfirmed bool
}

func (h *Host) newSource(group raft.GroupID, m raft.Member, index raft.Index) *source {
	key := raft.ReplicaKey{Group: group, Replica: m.Replica}
	return &source{h: h, member: m, id: transport.Checkpoint{Replica: key, Index: index}}
}

func (h *Host) checkpointsOf(node raft.NodeID) transport.Checkpoints {
	if node == h.opts.Self {
		return h
	}
	return h.opts.Peers(node)
}

// needsCopy reports whether the replica cannot reach any checkpoint until it gets a snapshot or a repair.
func (s *source) needsCopy() bool {
	return errors.Is(s.err, errHalted) || errors.Is(s.err, errBehindLog)
}

// isAbsent reports whether a read has failed, but the replica may answer at a later checkpoint.
func (s *source) isAbsent() bool { return s.err != nil && !s.needsCopy() }

// read returns a piece with the status PieceRead or PieceUnreadable. It waits until the replica has reached the checkpoint.
func (s *source) read(ctx context.Context, req transport.PieceRequest) (piece transport.Piece, err error) {
	if s.err != nil {
		return piece, s.err
	}
	s.err = s.h.poll(ctx, sourceWait, func() (done bool, err error) {
		piece, err = s.readOnce(ctx, req)
		return piece.Status != transport.PiecePending, err
	})
	s.unconfirmed = s.unconfirmed || piece.Unconfirmed
	return piece, s.err
}

func (s *source) readOnce(ctx context.Context, req transport.PieceRequest) (transport.Piece, error) {
	if !s.h.alive(s.member.Node) {
		return transport.Piece{}, errNodeDown
	}
	ctx, cancel := s.h.withTimeout(ctx, pieceTimeout)
	defer cancel()
	piece, err := s.h.checkpointsOf(s.member.Node).ReadCheckpoint(ctx, s.id, req)
	switch {
	case err != nil || piece.Status == transport.PiecePending:
		return piece, err
	case piece.Status == transport.PieceHalted:
		return piece, errHalted
	case !req.DigestOnly && digestOf(piece.Records) != piece.Digest:
		return piece, errGarbledPiece
	}
	return piece, nil
}

func digestOf(records []transport.Record) uint64 {
	sum := newPieceSum()
	for _, r := range records {
		sum.add(r.Key, r.Value)
	}
	return sum.hash.Sum64()
}

// release tells the replica the outcome, and makes it close its view. If that fails, the view is closed once it has
// been idle for a while.
func (s *source) release(ctx context.Context, outcome transport.Outcome) error {
	if !s.h.alive(s.member.Node) {
		return errNodeDown
	}
	ctx, cancel := s.h.withTimeout(ctx, checkpointWait)
	defer cancel()
	return s.h.checkpointsOf(s.member.Node).ReleaseCheckpoint(ctx, s.id, outcome)
}

// poll calls the function attempt, with growing pauses, until it reports that it is done or fails. Once the timeout has
// passed, poll tries one last time and then returns errLags.
func (h *Host) poll(ctx context.Context, timeout time.Duration, attempt func() (done bool, err error)) error {
	deadline := h.now().Add(timeout)
	for pause := time.Millisecond; ; pause = min(2*pause, pollPauseMax) {
		isLast := !h.now().Before(deadline)
		if done, err := attempt(); done || err != nil {
			return err
		}
		if isLast {
			return errLags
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
