package door

import (
	"context"
	"errors"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/redis/catalog"
)

type kvService struct {
	pb.UnimplementedKVServer
	s *Server
}

func (v *kvService) Range(ctx context.Context, q *pb.RangeRequest) (*pb.RangeResponse, error) {
	a, err := v.s.admit(ctx, catalog.Read)
	if err != nil {
		return nil, err
	}
	response, err := a.Range(ctx, q)
	return response, v.s.check(a, err)
}

func (v *kvService) Put(ctx context.Context, q *pb.PutRequest) (*pb.PutResponse, error) {
	return call(ctx, v.s, store.Put, q)
}

func (v *kvService) DeleteRange(ctx context.Context, q *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	return call(ctx, v.s, store.Delete, q)
}

func (v *kvService) Txn(ctx context.Context, q *pb.TxnRequest) (*pb.TxnResponse, error) {
	return call(ctx, v.s, store.TxnOp(q), q)
}

func (v *kvService) Compact(ctx context.Context, q *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	return call(ctx, v.s, store.Compact, q)
}

type leaseService struct {
	pb.UnimplementedLeaseServer
	s *Server
}

func (v *leaseService) LeaseGrant(ctx context.Context, q *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	return call(ctx, v.s, store.Grant, q)
}

func (v *leaseService) LeaseRevoke(ctx context.Context, q *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	return call(ctx, v.s, store.Revoke, q)
}

func (v *leaseService) LeaseTimeToLive(ctx context.Context, q *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	return call(ctx, v.s, store.TimeToLive, q)
}

func (v *leaseService) LeaseLeases(ctx context.Context, q *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	return call(ctx, v.s, store.Leases, q)
}

func (v *leaseService) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	for {
		q, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		a, err := call(stream.Context(), v.s, store.KeepAlive, q)
		if err != nil {
			return err
		}
		if err := stream.Send(a); err != nil {
			return err
		}
	}
}
