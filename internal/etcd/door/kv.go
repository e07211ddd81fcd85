package door

import (
	"context"
	"errors"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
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

// RangeStream sends a range page by page. As in etcd, only the last message has the header, the count and whether there are more.
// That message must also have the last keys: Kubernetes stops reading when it has as many as its limit.
func (v *kvService) RangeStream(q *pb.RangeRequest, stream pb.KV_RangeStreamServer) error {
	a, err := v.s.admit(stream.Context(), catalog.Read)
	if err != nil {
		return err
	}
	var header *pb.ResponseHeader
	var count, sent int64
	return v.s.check(a, a.Pages(stream.Context(), q, func(page *pb.RangeResponse) error {
		if err := v.s.mayRead(a); err != nil {
			return err
		}
		if header == nil {
			header, count = page.Header, page.Count
		}
		part := &pb.RangeResponse{Kvs: page.Kvs}
		if sent += int64(len(page.Kvs)); !page.More || sent == q.Limit {
			part.Header, part.Count, part.More = header, count, page.More
		}
		return stream.Send(&pb.RangeStreamResponse{RangeResponse: part})
	}))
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
		a, err := callIn(stream.Context(), v.s, v.s.leaseTurns, store.KeepAlive, q)
		if err != nil {
			return err
		}
		if err := stream.Send(a); err != nil {
			return err
		}
	}
}
