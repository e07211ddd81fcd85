package etcdport

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

type kvService struct {
	pb.UnimplementedKVServer
	s *Server
}

func (v *kvService) Range(ctx context.Context, q *pb.RangeRequest) (*pb.RangeResponse, error) {
	admittedCall, err := v.s.admit(ctx, catalog.Read)
	if err != nil {
		return nil, err
	}
	memory := v.s.newReplyMemory(ctx)
	defer memory.handOver()
	memory.expectedSize = v.s.sizes.find(ctx, admittedCall.Name, q)
	var response *pb.RangeResponse
	err = memory.join(func() (err error) {
		response, err = admittedCall.WithMemory(memory).Range(ctx, q, memory.keep)
		return err
	})
	return response, v.s.forgetIfMissing(admittedCall, err)
}

// RangeStream sends a range page by page. As in etcd, only the last message has Header, Count and More. That message
// must also carry the last keys, because Kubernetes stops reading once it has reached its limit.
func (v *kvService) RangeStream(q *pb.RangeRequest, stream pb.KV_RangeStreamServer) error {
	admittedCall, err := v.s.admit(stream.Context(), catalog.Read)
	if err != nil {
		return err
	}
	memory := v.s.newReplyMemory(stream.Context())
	defer memory.release()
	var header *pb.ResponseHeader
	var count, sentKeys int64
	return v.s.forgetIfMissing(admittedCall, admittedCall.WithMemory(memory).EachPage(stream.Context(), q, func(page *pb.RangeResponse) error {
		if err := v.s.mayRead(admittedCall); err != nil {
			return err
		}
		if header == nil {
			header, count = page.Header, page.Count
		}
		part := &pb.RangeResponse{Kvs: page.Kvs}
		sentKeys += int64(len(page.Kvs))
		if !page.More || sentKeys == q.Limit {
			part.Header = header
			part.Count = count
			part.More = page.More
		}
		memory.handOver()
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
