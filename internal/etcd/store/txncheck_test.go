package store

import (
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
)

// txnOfSize returns a transaction that puts and deletes different keys.
func txnOfSize(ops int) *pb.TxnRequest {
	q := new(pb.TxnRequest)
	for i := range ops {
		key := fmt.Append(nil, ops-i)
		if i%2 == 0 {
			q.Success = append(q.Success, putOp(&pb.PutRequest{Key: key}))
		} else {
			q.Success = append(q.Success, deleteOp(&pb.DeleteRangeRequest{Key: key}))
		}
	}
	return q
}

func TestTheLimitOfOperationsCanBeSet(t *testing.T) {
	for setting, limit := range map[int64]int{0: 128, 3: 3, 1000: 1000} {
		w := newWorld(t, Settings{MaxTxnOps: setting})
		must(w, Txn, txnOfSize(limit))
		must(w, Txn, txnOf(txnOp(txnOfSize(limit-1))))
		for _, q := range []*pb.TxnRequest{txnOfSize(limit + 1), txnOf(txnOp(txnOfSize(limit)))} {
			if _, err := do(w, Txn, q); !errors.Is(err, rpctypes.ErrGRPCTooManyOps) {
				t.Errorf("one operation more than %d: got %v, want too many operations", limit, err)
			}
		}
	}
}

func TestTheLargestTransactionsAreCheckedQuickly(t *testing.T) {
	var err error
	q := txnOfSize(TxnOpsMax)
	if took := cputime.Measure(func() { _, err = checkTxn(q, TxnOpsMax, 0 /* depth */) }); err != nil || took > 5*time.Second {
		t.Errorf("got %v after %v", err, took)
	}
	q = new(pb.TxnRequest)
	for range txnDepthMax + 1 {
		q = txnOf(txnOp(q))
	}
	if _, err := checkTxn(q, TxnOpsMax, 0 /* depth */); !errors.Is(err, rpctypes.ErrGRPCTooManyOps) {
		t.Errorf("deep nesting: got %v, want too many operations", err)
	}
}

func TestAnOpenEndedDeletionMayCoverAPut(t *testing.T) {
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k")}}}
	fromA := &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: everything}
	del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: fromA}}
	deleteThenPut := &pb.TxnRequest{Success: []*pb.RequestOp{del, put}}
	nestedOp := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: deleteThenPut}}
	w := newWorld(t, Settings{})
	w.commit()
	for _, ops := range [][]*pb.RequestOp{{del, put}, {put, del}, {nestedOp}} {
		if _, err := do(w, Txn, &pb.TxnRequest{Success: ops}); err != nil {
			t.Errorf("%v: %v", ops, err)
		}
	}
	must(w, Txn, &pb.TxnRequest{Success: []*pb.RequestOp{del}, Failure: []*pb.RequestOp{put}})
}
