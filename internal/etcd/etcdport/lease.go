package etcdport

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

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

func (v *leaseService) LeaseTimeToLive(
	ctx context.Context, q *pb.LeaseTimeToLiveRequest,
) (*pb.LeaseTimeToLiveResponse, error) {
	return call(ctx, v.s, store.TimeToLive, q)
}

func (v *leaseService) LeaseLeases(ctx context.Context, q *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	return call(ctx, v.s, store.Leases, q)
}

// LeaseKeepAlive batches all renewals that arrive while the previous batch is being written. So one stream can keep
// thousands of leases alive even if writes are slow: the further it falls behind, the less each renewal costs.
func (v *leaseService) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	// A caller without rights gets its error from the first request instead.
	if c, isAllowed := v.s.identify(stream.Context(), writeRights); isAllowed {
		if err := v.s.checkLeader(stream.Context(), c.etcd); err != nil {
			return err
		}
	}
	queue := &keepAlives{added: newSignal(), taken: newSignal()}
	ended := make(chan error, 1)
	// The goroutine exits when the call ends.
	go func() { ended <- queue.receive(stream) }()
	for {
		select {
		case <-queue.added:
			if err := v.renewAll(stream, queue.take()); err != nil {
				return err
			}
		case err := <-ended:
			return cmp.Or(v.renewAll(stream, queue.take()), err)
		case <-v.s.stopping.Done():
			return errStopping
		}
	}
}

// keepAlives queues the renewal requests of a stream for the next batch.
type keepAlives struct {
	added, taken signal

	// mu guards ids.
	mu  sync.Mutex
	ids []int64
}

// keepAlivesMax limits the queued requests. While the queue is full, the stream is not read.
const keepAlivesMax = 1 << 16

// receive adds requests until the client sends no more.
func (k *keepAlives) receive(stream pb.Lease_LeaseKeepAliveServer) error {
	for {
		q, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		for !k.add(q.ID) {
			select {
			case <-k.taken:
			case <-stream.Context().Done():
				return status.FromContextError(stream.Context().Err()).Err()
			}
		}
	}
}

func (k *keepAlives) add(id int64) (added bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.ids) == keepAlivesMax {
		return false
	}
	k.ids = append(k.ids, id)
	k.added.raise()
	return true
}

func (k *keepAlives) take() (ids []int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	ids, k.ids = k.ids, nil
	k.taken.raise()
	return ids
}

// renewAll renews the requested leases, and responds to each request. It removes duplicates first, because etcd's Go
// client repeats a pending request twice a second. It sorts the IDs, so that each write changes few pages.
func (v *leaseService) renewAll(stream pb.Lease_LeaseKeepAliveServer, leaseIDs []int64) error {
	admit.OwnerOf(stream.Context()).CountRequests(len(leaseIDs))
	// Detach the context from the client's connection (its owner), so that the leader does not queue renewals behind
	// the client's other work.
	ctx := admit.WithOwner(stream.Context(), nil)
	for ids := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(leaseIDs))), store.RenewalsMax) {
		admittedCall, err := v.s.admitAs(ctx, purpose{scheduler: v.s.leaseScheduler, use: writeRights, isLaterRequest: true, isExempt: true})
		if err != nil {
			return err
		}
		renewal, err := admittedCall.KeepAlive(ctx, ids)
		if err != nil {
			return v.s.forgetIfMissing(admittedCall, err)
		}
		header := store.Header(renewal.ID, renewal.Revision)
		for _, id := range leaseIDs {
			i, isRenewed := slices.BinarySearch(ids, id)
			if !isRenewed {
				continue
			}
			if err := stream.Send(&pb.LeaseKeepAliveResponse{Header: header, ID: id, TTL: renewal.TTLs[i]}); err != nil {
				return err
			}
		}
	}
	return nil
}
