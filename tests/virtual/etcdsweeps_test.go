package virtual

import (
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
)

// TestAFullEtcdOfSmallKeysSoonTakesWritesAgain follows the manual's remedy. The names are scattered, so that the sweeps
// have to change many pages.
func TestAFullEtcdOfSmallKeysSoonTakesWritesAgain(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		etcd := virtual.Etcd{Cluster: m.goClient("ops", time.Minute), Name: "default"}
		_, err := virtual.Call(t.Context(), etcd, store.Create, &store.Creation{Settings: store.Settings{MaxBytes: 3 << 20, MaxTxnOps: 5000}})
		mustSucceed(t, err)
		for n := uint32(0); err == nil; {
			q := new(pb.TxnRequest)
			for range 5000 {
				n++
				put := &pb.PutRequest{Key: fmt.Appendf(nil, "%08x", n*2654435761)}
				q.Success = append(q.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
			}
			_, err = virtual.Call(t.Context(), etcd, store.Txn, q)
		}
		if rpctypes.Error(err) != rpctypes.ErrNoSpace {
			t.Fatal(err)
		}
		deleted, err := virtual.Call(t.Context(), etcd, store.Delete, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		mustSucceed(t, err)
		_, err = virtual.Call(t.Context(), etcd, store.Compact, &pb.CompactionRequest{Revision: deleted.Header.Revision})
		mustSucceed(t, err)
		time.Sleep(time.Second)
		if _, err := virtual.Call(t.Context(), etcd, store.Put, &pb.PutRequest{Key: []byte("k")}); err != nil {
			t.Errorf("a second after %d keys were deleted and compacted: %v", deleted.Deleted, err)
		}
	})
}
