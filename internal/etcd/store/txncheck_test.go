package store

import (
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/protocol"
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
		w := newWorldAtLevel8(t, Settings{MaxTxnOps: setting})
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

func TestNewSettingsNeedLevel8(t *testing.T) {
	w := newWorld(t, Settings{})
	w.commit()
	w.level = protocol.Level7
	for _, s := range []Settings{{MaxTxnOps: 200}, {KeepRevisions: 1}} {
		if _, err := do(w, Configure, &s); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("%+v: got %v, want a refusal", s, err)
		}
	}
	must(w, Configure, &Settings{KeepRevisions: KeepAll})
}
