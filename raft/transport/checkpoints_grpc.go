package transport

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// CheckpointsOf returns a client for the checkpoints of a peer. Calls use the snapshot connection, and the returned
// records count towards the peer's rate limit for snapshots.
func (t *Transport) CheckpointsOf(node raft.NodeID) Checkpoints { return peerCheckpoints{t, node} }

type peerCheckpoints struct {
	t    *Transport
	node raft.NodeID
}

func (p peerCheckpoints) client() (flotillav1.CheckpointsClient, error) {
	if peer := p.t.peer(p.node); peer != nil {
		if pc := peer.currentConn(); pc != nil {
			return flotillav1.NewCheckpointsClient(pc.bulk), nil
		}
	}
	return nil, ErrUnknownPeer
}

func (p peerCheckpoints) TakeCheckpoint(ctx context.Context, group raft.GroupID, holder raft.ReplicaID) (raft.Index, error) {
	client, err := p.client()
	if err != nil {
		return 0, err
	}
	resp, err := client.Take(ctx, &flotillav1.TakeCheckpointRequest{
		Envelope: p.t.envelopeTo(p.node), Group: uint64(group), Holder: uint64(holder),
	})
	return raft.Index(resp.GetIndex()), err
}

func (p peerCheckpoints) ReadCheckpoint(ctx context.Context, c Checkpoint, req PieceRequest) (Piece, error) {
	client, err := p.client()
	if err != nil {
		return Piece{}, err
	}
	resp, err := client.Read(ctx, &flotillav1.ReadCheckpointRequest{
		Envelope: p.t.envelopeTo(p.node), Checkpoint: c.encode(),
		Lo: req.Lo, Hi: req.Hi, BytesMax: req.BytesMax, DigestOnly: req.DigestOnly, Paced: req.Paced,
	})
	if err != nil {
		return Piece{}, err
	}
	if PieceStatus(resp.Status) > PieceHalted {
		return Piece{}, raft.ErrNewerVersion
	}
	piece := Piece{
		Status: PieceStatus(resp.Status), Next: nilIfEmpty(resp.Next), Digest: resp.Digest, Bytes: resp.Bytes,
		Resume: nilIfEmpty(resp.Resume), Damaged: resp.Damaged, Unconfirmed: resp.Unconfirmed,
	}
	for _, r := range resp.Records {
		piece.Records = append(piece.Records, Record{Key: r.Key, Value: r.Value})
	}
	return piece, nil
}

func (p peerCheckpoints) ReleaseCheckpoint(ctx context.Context, c Checkpoint, outcome Outcome) error {
	client, err := p.client()
	if err != nil {
		return err
	}
	_, err = client.Release(ctx, &flotillav1.ReleaseCheckpointRequest{
		Envelope: p.t.envelopeTo(p.node), Checkpoint: c.encode(),
		Different: outcome.Different, Unanimous: outcome.Unanimous, Lo: outcome.Lo, Hi: outcome.Hi,
	})
	return err
}

// checkpointService passes the calls of peers to the handler.
type checkpointService struct {
	flotillav1.UnimplementedCheckpointsServer
	t *Transport
}

// handle validates the envelope and runs the given function. Closing the transport cancels the call and waits for it.
func (s *checkpointService) handle(ctx context.Context, e *flotillav1.Envelope, call func(context.Context, Checkpoints) error) error {
	if !s.t.enter() {
		return errStopping
	}
	defer s.t.wg.Done()
	if _, err := s.t.admit(e); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.t.ctx, cancel)()
	if err := call(ctx, s.t.handler); err != nil {
		return status.Error(codes.Aborted, err.Error())
	}
	return nil
}

func (s *checkpointService) Take(ctx context.Context, req *flotillav1.TakeCheckpointRequest) (*flotillav1.TakeCheckpointResponse, error) {
	var index raft.Index
	err := s.handle(ctx, req.Envelope, func(ctx context.Context, h Checkpoints) (err error) {
		index, err = h.TakeCheckpoint(ctx, raft.GroupID(req.Group), raft.ReplicaID(req.Holder))
		return err
	})
	return &flotillav1.TakeCheckpointResponse{Index: uint64(index)}, err
}

func (s *checkpointService) Read(ctx context.Context, req *flotillav1.ReadCheckpointRequest) (*flotillav1.CheckpointPiece, error) {
	if !req.DigestOnly {
		req.BytesMax = s.t.snapshotsOut.rate.clampPiece(req.BytesMax)
	}
	var piece Piece
	err := s.handle(ctx, req.Envelope, func(ctx context.Context, h Checkpoints) (err error) {
		piece, err = h.ReadCheckpoint(ctx, decodeCheckpoint(req.Checkpoint),
			PieceRequest{Lo: nilIfEmpty(req.Lo), Hi: nilIfEmpty(req.Hi), BytesMax: req.BytesMax, DigestOnly: req.DigestOnly, Paced: req.Paced})
		if err != nil || len(piece.Records) == 0 {
			return err
		}
		// Count at most the size of one snapshot chunk against the rate limit.
		// Otherwise a huge record at a low rate would make the caller time out.
		return s.t.snapshotsOut.rate.wait(ctx, s.t.opts.Clock(), int(min(piece.Bytes, SnapshotChunkBytesMax)))
	})
	resp := &flotillav1.CheckpointPiece{
		Status: uint32(piece.Status), Next: piece.Next, Digest: piece.Digest, Bytes: piece.Bytes,
		Resume: piece.Resume, Damaged: piece.Damaged, Unconfirmed: piece.Unconfirmed,
	}
	for _, r := range piece.Records {
		resp.Records = append(resp.Records, &flotillav1.CheckpointRecord{Key: r.Key, Value: r.Value})
	}
	return resp, err
}

func (s *checkpointService) Release(ctx context.Context, req *flotillav1.ReleaseCheckpointRequest) (*flotillav1.ReleaseCheckpointResponse, error) {
	err := s.handle(ctx, req.Envelope, func(ctx context.Context, h Checkpoints) error {
		return h.ReleaseCheckpoint(ctx, decodeCheckpoint(req.Checkpoint),
			Outcome{Different: req.Different, Unanimous: req.Unanimous, Lo: nilIfEmpty(req.Lo), Hi: nilIfEmpty(req.Hi)})
	})
	return &flotillav1.ReleaseCheckpointResponse{}, err
}

func (c Checkpoint) encode() *flotillav1.Checkpoint {
	return &flotillav1.Checkpoint{Group: uint64(c.Replica.Group), Replica: uint64(c.Replica.Replica), Index: uint64(c.Index)}
}

func decodeCheckpoint(c *flotillav1.Checkpoint) Checkpoint {
	key := raft.ReplicaKey{Group: raft.GroupID(c.GetGroup()), Replica: raft.ReplicaID(c.GetReplica())}
	return Checkpoint{Replica: key, Index: raft.Index(c.GetIndex())}
}

func nilIfEmpty(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return b
}
