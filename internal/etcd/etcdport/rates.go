package etcdport

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// This file applies the rate limits of users and of virtual etcds. A call above a limit waits instead of failing, because
// etcd's Go client retries no write, and its locks and elections leave their key behind if a call fails, while their lease
// is still renewed.
//
//   - A read waits until its deadline. An election resigns only if its context has ended.
//   - A write is refused shortly before its deadline, so that its outcome is known.
//   - A clean-up (a call that only deletes) is let through then instead. As JSON it has no deadline, and passes at once.

var errEtcdRate = status.Error(codes.Unavailable, "the virtual etcd has too many requests (see flotilla etcd set --max-rate)")

// errTryNextEndpoint has the exact text after which etcd's Go client repeats a write. It is only for writes that have had no
// effect. That client keeps using an endpoint that refuses it, so a share of its writes would otherwise fail for as long as
// its user is at the connection limit of one node.
var errTryNextEndpoint = status.Error(codes.Unavailable, "there is no connection available")

func isFromGoClient(ctx context.Context) bool {
	return header(ctx, rpctypes.MetadataClientAPIVersionKey) != ""
}

// isCleanUp reports whether a request only deletes, as those do that release a lock or end a session.
func isCleanUp(q any) bool {
	switch q := q.(type) {
	case *pb.DeleteRangeRequest, *pb.LeaseRevokeRequest:
		return true
	case *pb.TxnRequest:
		deletes := func(op *pb.RequestOp) bool { return op.GetRequestDeleteRange() != nil }
		mayPut := func(op *pb.RequestOp) bool { return !deletes(op) && op.GetRequestRange() == nil }
		return slices.ContainsFunc(q.Success, deletes) && !slices.ContainsFunc(q.Success, mayPut) && !slices.ContainsFunc(q.Failure, mayPut)
	}
	return false
}

// applyUserLimits counts the connection of a call for its user, and charges the call to the user's rate. isCharged is
// false if the call is exempt, or if an earlier step of it has been charged.
func (s *Server) applyUserLimits(ctx context.Context, user string, p purpose) (isCharged bool, err error) {
	seat := admitrpc.LogIn(ctx, access.LimiterOf(s.options.Users), user)
	if err := seat.Claim(); err != nil {
		// A client with several endpoints may have taken its lock through a node at which it is within the limit.
		if p.isCleanUp && seat.TryTakeAhead(1) {
			// If the connection ended now, the client would lose this call or the next.
			seat.Prolong()
			return admitrpc.BeginCharge(ctx), nil
		}
		if p.use&catalog.Write != 0 && isFromGoClient(ctx) {
			return false, errTryNextEndpoint
		}
		return false, admitrpc.Refusal(err)
	}
	if p.isExempt || !admitrpc.BeginCharge(ctx) {
		return false, nil
	}
	err = s.turnFor(ctx, p).Take(ctx, seat)
	return true, s.rateError(ctx, err, p, err)
}

// applyEtcdRate charges a call to the rate of its virtual etcd.
func (s *Server) applyEtcdRate(ctx context.Context, t *tenant, p purpose) error {
	return s.rateError(ctx, s.turnFor(ctx, p).Take(ctx, admitrpc.SeatAt(ctx, t.rate)), p, errEtcdRate)
}

func (s *Server) turnFor(ctx context.Context, p purpose) admitrpc.Turn {
	return admitrpc.Turn{IsRead: p.use&catalog.Write == 0, IsCleanUp: p.isCleanUp, HidesTimeout: ctx.Value(viaGateway{}) != nil,
		Stopping: s.stopping}
}

// rateError returns what a client gets if its wait has ended with err. readError must have the code Unavailable, after
// which clients retry reads and watches.
func (s *Server) rateError(ctx context.Context, err error, p purpose, readError error) error {
	switch {
	case err == nil || errors.Is(err, admit.ErrBusy):
		return err
	case p.use&catalog.Write == 0:
		return readError
	case s.stopping.Err() != nil && isFromGoClient(ctx):
		return errTryNextEndpoint
	}
	// Clients recognize this error by its exact text.
	return rpctypes.ErrGRPCRequestTooManyRequests
}
