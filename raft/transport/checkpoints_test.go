package transport

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// The checkpoint methods of recorder echo their arguments, so that tests can check what arrived.

func (r *recorder) TakeCheckpoint(_ context.Context, g raft.GroupID, holder raft.ReplicaID) (raft.Index, error) {
	return 10*raft.Index(g) + raft.Index(holder), nil
}

func (r *recorder) ReadCheckpoint(_ context.Context, c Checkpoint, req PieceRequest) (Piece, error) {
	record := Record{Key: fmt.Append(nil, c), Value: fmt.Appendf(nil, "%#v", req)}
	return Piece{Status: PieceUnreadable, Next: req.Hi, Digest: 7, Bytes: 8, Records: []Record{record}, Resume: req.Lo, Unconfirmed: true, Damaged: true}, nil
}

func (r *recorder) ReleaseCheckpoint(_ context.Context, c Checkpoint, outcome Outcome) error {
	return fmt.Errorf("released %d %v", c.Index, outcome)
}

func TestCheckpointCallsArriveUnchanged(t *testing.T) {
	a, b := startPair(t)
	peer := a.CheckpointsOf(b.id)
	if index, err := peer.TakeCheckpoint(t.Context(), 4 /* group */, 2 /* holder */); index != 42 {
		t.Errorf("TakeCheckpoint returned %d and error %v, want 42", index, err)
	}
	c := Checkpoint{Replica: raft.ReplicaKey{Group: 4, Replica: 2}, Index: 42}
	for _, req := range []PieceRequest{{}, {Lo: []byte("a"), Hi: []byte("b"), BytesMax: 9, DigestOnly: true}} {
		want, _ := newRecorder().ReadCheckpoint(t.Context(), c, req)
		if got, err := peer.ReadCheckpoint(t.Context(), c, req); !reflect.DeepEqual(got, want) {
			t.Errorf("ReadCheckpoint returned %+v and error %v, want %+v", got, err, want)
		}
	}
	outcome := Outcome{Different: true, Unanimous: true, Lo: []byte{1}, Hi: []byte{2}}
	if err := peer.ReleaseCheckpoint(t.Context(), c, outcome); err == nil || !strings.Contains(err.Error(), "released 42 {true true [1] [2]}") {
		t.Errorf("ReleaseCheckpoint returned %v, want an error that echoes its arguments", err)
	}

	foreign := a.envelopeTo(b.id)
	foreign.ClusterId = "another"
	_, err := (&checkpointService{t: b.Transport}).Read(t.Context(), &flotillav1.ReadCheckpointRequest{Envelope: foreign})
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a call from another cluster returned %v, want FailedPrecondition", err)
	}
}

func TestALowRateLimitsThePiecesOfARepair(t *testing.T) {
	for rate, want := range map[int]int64{-1: 4 << 20, 256 << 20: 4 << 20, 1 << 20: 1 << 20, 64 << 10: 512 << 10} {
		if got := newSnapshotRate(rate).clampPiece(4 << 20); got != want {
			t.Errorf("at %d bytes a second, a piece has %d bytes, want %d", rate, got, want)
		}
	}
}
