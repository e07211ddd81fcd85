package store

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

func TestChangingAKeyTwiceNeedsLevel5(t *testing.T) {
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k")}}}
	fromA := &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: everything}
	del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: fromA}}
	deleteThenPut := &pb.TxnRequest{Success: []*pb.RequestOp{del, put}}
	nestedOp := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: deleteThenPut}}
	for level, want := range map[uint32]error{protocol.Level4: rpctypes.ErrGRPCDuplicateKey, protocol.Level5: nil} {
		w := newWorld(t, Settings{})
		w.commit()
		w.level = level
		for _, ops := range [][]*pb.RequestOp{{del, put}, {put, del}, {nestedOp}} {
			if _, err := do(w, Txn, &pb.TxnRequest{Success: ops}); !errors.Is(err, want) {
				t.Errorf("level %d: %v: got %v, want %v", level, ops, err, want)
			}
		}
		must(w, Txn, &pb.TxnRequest{Success: []*pb.RequestOp{del}, Failure: []*pb.RequestOp{put}})
	}
}
