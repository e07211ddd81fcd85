package etcdport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/lockpb"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

// A lock or election NAME is a queue of the keys NAME/LEASE, ordered by creation. The client with the first key holds
// the lock, and every other one waits for the deletion of the key before its own. Client-side lock libraries use the same
// keys, so they interoperate with these services. The services call the port like such a client, with the caller's
// rights and limits.
//
// A lockpb.Claim is a request to join a queue. A lockpb.Mandate, etcd's LeaderKey, identifies a key in a queue.

// Errors of locks and elections. Clients match on their text.
var (
	errExpired       = status.Error(codes.Unknown, "mutex: session is expired")
	errNotLeader     = status.Error(codes.Unknown, "election: not leader")
	errNoneElected   = status.Error(codes.Unknown, "election: no leader")
	errNoLeaderField = status.Error(codes.Unknown, `"leader" field must be provided`)
)

// claimTTL is the time to live, in seconds, of the lease that is granted for a claim without one.
const claimTTL = 60

type lockService struct {
	lockpb.UnimplementedLockServer
	lockpb.UnimplementedElectionServer
	s *Server
}

// registerLocks registers both services under etcd's names.
func registerLocks(registrar grpc.ServiceRegistrar, s *Server) {
	lock, election := lockpb.Lock_ServiceDesc, lockpb.Election_ServiceDesc
	lock.ServiceName, election.ServiceName = "v3lockpb.Lock", "v3electionpb.Election"
	registrar.RegisterService(&lock, &lockService{s: s})
	registrar.RegisterService(&election, &lockService{s: s})
}

// lockPaths maps each service to its path prefix in the JSON gateway.
var lockPaths = map[string]string{"v3lockpb.Lock": "lock/", "v3electionpb.Election": "election/"}

func (v *lockService) Lock(ctx context.Context, q *lockpb.Claim) (*lockpb.Locked, error) {
	mandate, header, err := v.acquire(ctx, q, errExpired)
	if err != nil {
		return nil, err
	}
	return &lockpb.Locked{Header: lockHeader(header), Key: mandate.Key}, nil
}

func (v *lockService) Unlock(ctx context.Context, q *lockpb.Release) (*lockpb.Done, error) {
	a, err := call(ctx, v.s, store.Delete, &pb.DeleteRangeRequest{Key: q.Key})
	if err != nil {
		return nil, err
	}
	return &lockpb.Done{Header: lockHeader(a.Header)}, nil
}

func (v *lockService) Campaign(ctx context.Context, q *lockpb.Claim) (*lockpb.Elected, error) {
	mandate, header, err := v.acquire(ctx, q, errNotLeader)
	if err != nil {
		return nil, err
	}
	return &lockpb.Elected{Header: lockHeader(header), Leader: mandate}, nil
}

func (v *lockService) Proclaim(ctx context.Context, q *lockpb.Proclamation) (*lockpb.Done, error) {
	if q.Leader == nil {
		return nil, errNoLeaderField
	}
	a, err := call(ctx, v.s, store.Txn, whileHeld(q.Leader, putOp(q.Leader, q.Value)))
	switch {
	case err != nil:
		return nil, err
	case !a.Succeeded:
		return nil, errNotLeader
	}
	return &lockpb.Done{Header: lockHeader(a.Header)}, nil
}

func (v *lockService) Resign(ctx context.Context, q *lockpb.Resignation) (*lockpb.Done, error) {
	if q.Leader == nil {
		return nil, errNoLeaderField
	}
	deleteOp := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: q.Leader.Key}}
	a, err := call(ctx, v.s, store.Txn, whileHeld(q.Leader, &pb.RequestOp{Request: deleteOp}))
	if err != nil {
		return nil, err
	}
	return &lockpb.Done{Header: lockHeader(a.Header)}, nil
}

func (v *lockService) Leader(ctx context.Context, q *lockpb.Name) (*lockpb.Holder, error) {
	a, err := call(ctx, v.s, store.Range, queueOf(q.Name, pb.RangeRequest_ASCEND))
	switch {
	case err != nil:
		return nil, err
	case len(a.Kvs) == 0:
		return nil, errNoneElected
	}
	return holderOf(a.Header, a.Kvs[0]), nil
}

// Observe streams the current leader, each value that it proclaims, and then its successors.
func (v *lockService) Observe(q *lockpb.Name, stream lockpb.Election_ObserveServer) error {
	ctx := stream.Context()
	firstKeyQuery := queueOf(q.Name, pb.RangeRequest_ASCEND)
	for {
		a, err := call(ctx, v.s, store.Range, firstKeyQuery)
		if err != nil {
			return err
		}
		watch := &pb.WatchCreateRequest{Key: firstKeyQuery.Key, RangeEnd: firstKeyQuery.RangeEnd, StartRevision: a.Header.Revision + 1}
		var leader *mvccpb.KeyValue
		if len(a.Kvs) > 0 {
			leader = a.Kvs[0]
			watch.Key = a.Kvs[0].Key
			watch.RangeEnd = nil
			if err := stream.Send(holderOf(a.Header, leader)); err != nil {
				return err
			}
		}
		err = v.s.follow(ctx, watch, func(e *mvccpb.Event) error {
			switch {
			case leader != nil && !bytes.Equal(e.Kv.Key, leader.Key):
				return nil
			case e.Type == mvccpb.Event_DELETE:
				return io.EOF
			}
			leader = e.Kv
			memory := v.s.newReplyMemory(ctx)
			if err := memory.ensure(virtual.SizeOf(e)); err != nil {
				return err
			}
			memory.handOver()
			return stream.Send(holderOf(store.Header(a.Header.ClusterId, leader.ModRevision), leader))
		})
		if err != nil {
			return err
		}
	}
}

// acquire joins a queue, and waits until the claim is first. It returns errLost if the claim's key is deleted
// meanwhile.
func (v *lockService) acquire(
	ctx context.Context, q *lockpb.Claim, errLost error,
) (*lockpb.Mandate, *pb.ResponseHeader, error) {
	// Wait for the rates now, while the client can still cancel. The later steps are not charged.
	if _, err := v.s.admit(ctx, writeRights); err != nil {
		return nil, nil, err
	}
	mandate, header, err := v.join(ctx, q)
	if err != nil || header != nil {
		return mandate, header, err
	}
	header, err = v.await(ctx, mandate, errLost)
	if err != nil {
		// Remove the key. Otherwise it would block the queue for as long as its lease is kept alive.
		ctx, cancel := v.s.detach(ctx)
		defer cancel()
		// If this fails, the key is deleted when its lease expires.
		_, _ = v.Resign(ctx, &lockpb.Resignation{Leader: mandate})
	}
	return mandate, header, err
}

// join puts the key of a claim. An existing key keeps its position in the queue. The returned header is nil unless the
// key is first.
func (v *lockService) join(ctx context.Context, q *lockpb.Claim) (*lockpb.Mandate, *pb.ResponseHeader, error) {
	mandate := &lockpb.Mandate{Name: q.Name, Lease: q.Lease}
	if mandate.Lease == 0 {
		lease, err := callAsStep(ctx, v.s, store.Grant, &pb.LeaseGrantRequest{TTL: claimTTL})
		if err != nil {
			return nil, nil, err
		}
		mandate.Lease = lease.ID
	}
	mandate.Key = fmt.Appendf(nil, "%s/%x", q.Name, mandate.Lease)
	getOwnKey := rangeOp(&pb.RangeRequest{Key: mandate.Key})
	getFirstKey := rangeOp(queueOf(q.Name, pb.RangeRequest_ASCEND))
	hasSameValue := &pb.Compare{Key: mandate.Key, Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: q.Value}}
	// Wait for the result even if the client cancels, so that acquire can remove the key again.
	ctx, cancel := v.s.detach(ctx)
	defer cancel()
	a, err := callAsStep(ctx, v.s, store.Txn, &pb.TxnRequest{
		Compare: []*pb.Compare{hasSameValue},
		Success: []*pb.RequestOp{getOwnKey, getFirstKey},
		Failure: []*pb.RequestOp{putOp(mandate, q.Value), getOwnKey, getFirstKey},
	})
	if err != nil {
		return nil, nil, err
	}
	var ownAndFirstKeys []*mvccpb.KeyValue
	for _, r := range a.Responses {
		ownAndFirstKeys = append(ownAndFirstKeys, r.GetResponseRange().GetKvs()...)
	}
	if len(ownAndFirstKeys) != 2 {
		return nil, nil, status.Error(codes.Internal, "the leader has not answered with the queue")
	}
	mandate.Rev = ownAndFirstKeys[0].CreateRevision
	if ownAndFirstKeys[1].CreateRevision != mandate.Rev {
		return mandate, nil, nil
	}
	return mandate, a.Header, nil
}

// await waits until the mandate's key is the first in its queue.
func (v *lockService) await(ctx context.Context, mandate *lockpb.Mandate, errLost error) (*pb.ResponseHeader, error) {
	predecessorQuery := queueOf(mandate.Name, pb.RangeRequest_DESCEND)
	predecessorQuery.MaxCreateRevision = mandate.Rev - 1
	predecessorQuery.KeysOnly = true
	for {
		a, err := callAsStep(ctx, v.s, store.ReadTxn, whileHeld(mandate, rangeOp(predecessorQuery)))
		switch {
		case err != nil:
			return nil, err
		case !a.Succeeded || len(a.Responses) == 0:
			return nil, errLost
		}
		predecessors := a.Responses[0].GetResponseRange().GetKvs()
		if len(predecessors) == 0 {
			return a.Header, nil
		}
		watch := &pb.WatchCreateRequest{Key: predecessors[0].Key, StartRevision: a.Header.Revision + 1,
			Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}}
		if err := v.s.follow(ctx, watch, func(*mvccpb.Event) error { return io.EOF }); err != nil {
			return nil, err
		}
	}
}

// queueOf returns a request for the first or last key of a queue.
func queueOf(name []byte, order pb.RangeRequest_SortOrder) *pb.RangeRequest {
	return &pb.RangeRequest{Key: slices.Concat(name, []byte{'/'}), RangeEnd: slices.Concat(name, []byte{'/' + 1}),
		SortTarget: pb.RangeRequest_CREATE, SortOrder: order, Limit: 1}
}

// whileHeld returns a transaction that runs op only if the mandate's key has not been deleted or recreated.
func whileHeld(mandate *lockpb.Mandate, op *pb.RequestOp) *pb.TxnRequest {
	sameCreation := &pb.Compare{Key: mandate.Key, Target: pb.Compare_CREATE,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: mandate.Rev}}
	return &pb.TxnRequest{Compare: []*pb.Compare{sameCreation}, Success: []*pb.RequestOp{op}}
}

func putOp(mandate *lockpb.Mandate, value []byte) *pb.RequestOp {
	put := &pb.PutRequest{Key: mandate.Key, Value: value, Lease: mandate.Lease}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

func rangeOp(q *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: q}}
}

func lockHeader(h *pb.ResponseHeader) *lockpb.Header {
	return &lockpb.Header{ClusterId: h.GetClusterId(), MemberId: h.GetMemberId(), Revision: h.GetRevision(),
		RaftTerm: h.GetRaftTerm()}
}

func holderOf(h *pb.ResponseHeader, kv *mvccpb.KeyValue) *lockpb.Holder {
	return &lockpb.Holder{Header: lockHeader(h), Kv: &lockpb.KeyValue{
		Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
		Value: kv.Value, Lease: kv.Lease,
	}}
}

// detachedKey is a key in the contexts that detach returns.
type detachedKey struct{}

// detach returns a context that outlives the client's call, and ends when the server closes.
func (s *Server) detach(call context.Context) (context.Context, context.CancelFunc) {
	// Remove the owner (the client's connection), because the leader drops the work of an owner that has disconnected.
	ownerless := admit.WithOwner(context.WithoutCancel(call), nil)
	ctx, cancel := context.WithCancel(context.WithValue(ownerless, detachedKey{}, true))
	stop := context.AfterFunc(s.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// follow runs a watcher for a call, and calls the function visit for each event. It returns nil if the caller should
// read its keys again. That is the case if visit has returned io.EOF, or if the history is compacted.
func (s *Server) follow(ctx context.Context, q *pb.WatchCreateRequest, visit func(*mvccpb.Event) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	release, err := s.reserveVitalStream(ctx)
	if err != nil {
		return err
	}
	defer release()
	// Release the memory that was reserved for the request, because the wait may take hours.
	admitrpc.KeepRequestMemory(ctx)()
	// The watcher needs no reservation of its own, and sends nothing to the client.
	ctx = admit.WithOwner(ctx, nil)
	err = (&watchService{s: s}).Watch(&innerStream{ctx: ctx, request: q, visit: visit})
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// innerStream is the in-process watch stream that follow uses. It implements only the methods that Watch calls.
type innerStream struct {
	grpc.ServerStream
	ctx context.Context
	// request is nil once Recv has returned it.
	request *pb.WatchCreateRequest
	visit   func(*mvccpb.Event) error
}

// Context implements pb.Watch_WatchServer.
func (s *innerStream) Context() context.Context { return s.ctx }

// Recv implements pb.Watch_WatchServer.
func (s *innerStream) Recv() (*pb.WatchRequest, error) {
	q := s.request
	s.request = nil
	if q == nil {
		return nil, io.EOF
	}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}, nil
}

// Send implements pb.Watch_WatchServer.
func (s *innerStream) Send(r *pb.WatchResponse) error {
	switch {
	case r.CompactRevision != 0:
		return io.EOF
	case r.Canceled:
		return status.Error(codes.ResourceExhausted, r.CancelReason)
	}
	for _, e := range r.Events {
		if err := s.visit(e); err != nil {
			return err
		}
	}
	return nil
}
