// Package virtual calls a virtual etcd through a cluster client. It is used by the etcd port and the command line.
//
// A virtual etcd is one of the independent etcds that a cluster serves; see package store. A turn is the right to have
// calls in flight to a group, and a [Scheduler] hands turns out. A page is the part of a range that one call returns.
// Throughout the package, q is a request and a is the response.
package virtual

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Cluster executes requests. *client.Client implements it.
type Cluster interface {
	Submit(*flotillav1.Request, func(*flotillav1.Response, error))
}

// EmptyCluster is a Cluster in which each virtual etcd has just been created. It stores nothing.
type EmptyCluster struct{}

// Submit implements Cluster, for the requests of Call.
func (EmptyCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	r := store.RunOnEmpty(q.Ops[0].GetRun().GetArgs())
	done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: r.Append(nil)}}}, nil)
}

// Etcd names a virtual etcd, which need not exist.
type Etcd struct {
	Cluster Cluster
	Name    string
	// Scheduler limits concurrent calls. If it is nil, there is no limit.
	Scheduler *Scheduler

	// retriesLeft points to the number of retries that are left. See WithRetries.
	retriesLeft *int
	memory      ResponseMemory
}

// ResponseMemory accounts for the memory of the responses that one goroutine receives.
type ResponseMemory interface {
	// Offer returns the size limit for the response to the next read. The caller must then call Accept.
	Offer() int
	// Accept reports whether there is memory for a response, without waiting. length is zero if the read has failed.
	Accept(length int) bool
	// Await waits for memory for a response that Accept has refused. An error ends the call.
	Await(length int) error
}

// WithMemory returns an Etcd whose calls are retried until the given ResponseMemory accepts their responses.
func (e Etcd) WithMemory(memory ResponseMemory) Etcd {
	e.memory = memory
	return e
}

// Retries are limited, because the caller may hold memory or one of the few snapshot slots while it waits.
const (
	retriesMax = 6
	retryPause = 200 * time.Millisecond
)

// WithRetries returns an Etcd that retries calls after ErrOverloaded, up to retriesMax times in total. It is meant for a
// single goroutine in the middle of work that would be expensive to restart. If e already retries, the result shares
// its count.
func (e Etcd) WithRetries() Etcd {
	if e.retriesLeft == nil {
		retriesLeft := retriesMax
		e.retriesLeft = &retriesLeft
	}
	return e
}

// TimeoutMax is the timeout of a call once it has a turn, and matches etcd's. The request does not use the caller's
// deadline, because a shorter one would release the turn while the cluster is still working.
const TimeoutMax = 7 * time.Second

// Call runs an operation. An error has a gRPC status. After a timeout a write may have taken effect, but never twice.
func Call[Q, A any](ctx context.Context, e Etcd, op store.Op[Q, A], q *Q) (*A, error) {
	for {
		a, err := callOnce(ctx, e, op, q)
		if e.retriesLeft == nil || *e.retriesLeft == 0 || !errors.Is(err, ErrOverloaded) {
			return a, err
		}
		*e.retriesLeft--
		if err := tick.Sleep(ctx, retryPause); err != nil {
			return nil, status.FromContextError(err).Err()
		}
	}
}

func callOnce[Q, A any](ctx context.Context, e Etcd, op store.Op[Q, A], q *Q) (*A, error) {
	args, err := op.Args(e.Name, q)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	var answer []byte
	if run := (&flotillav1.Run{Args: args, Keys: []uint32{1}, Reads: op.IsRead(), Quick: store.IsQuick(args)}); run.Reads {
		answer, err = e.fetch(ctx, run)
	} else {
		answer, err = e.write(ctx, run, guessResponseBytes(q))
	}
	if err != nil {
		return nil, err
	}
	r, err := reply.Decode(answer)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return op.Response(r)
}

// fetch runs a read and returns its response. It does not hold a turn while it waits for memory.
func (e Etcd) fetch(ctx context.Context, run *flotillav1.Run) ([]byte, error) {
	for ctx.Err() == nil {
		turn, err := e.Scheduler.take(ctx, e.Name)
		if err != nil {
			return nil, err
		}
		if e.memory == nil {
			answer, _, err := e.submit(ctx, turn, run, 0 /* limit */, func() {})
			return answer, err
		}
		answer, neededBytes, err := e.submit(ctx, turn, run, e.memory.Offer(), func() {})
		length := max(len(answer), neededBytes)
		switch isAccepted := e.memory.Accept(length); {
		case err != nil, isAccepted && neededBytes == 0:
			return answer, err
		case !isAccepted:
			if err := e.memory.Await(length); err != nil {
				return nil, err
			}
		}
	}
	return nil, status.FromContextError(ctx.Err()).Err()
}

// submit sends a command. When the cluster is done with it, submit ends the turn and calls onEnd. If limit is not zero
// and the response exceeds it, the leader may return only the response's size, in neededBytes.
func (e Etcd) submit(ctx context.Context, turn *turn, run *flotillav1.Run, limit int, onEnd func()) (answer []byte, neededBytes int, err error) {
	request := &flotillav1.Request{
		Ops:        []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: run}}},
		TimeoutMs:  uint32(TimeoutMax.Milliseconds()),
		Owner:      uint64(admit.OwnerOf(ctx).Tag()),
		ReplyBytes: uint64(limit),
	}
	var response *flotillav1.Response
	done := make(chan error, 1)
	e.Cluster.Submit(request, func(r *flotillav1.Response, err error) {
		// Hold the turn until now, because the cluster keeps working even if the caller has given up.
		e.Scheduler.end(turn, err == nil)
		onEnd()
		response = r
		done <- err
	})
	select {
	case err = <-done:
	case <-ctx.Done():
		return nil, 0, status.FromContextError(ctx.Err()).Err()
	}
	switch {
	case err != nil:
		return nil, 0, StatusOf(err)
	case response.GetNeedBytes() > 0:
		return nil, int(response.NeedBytes), nil
	case len(response.GetResults()) != 1:
		return nil, 0, status.Error(codes.Internal, "the leader has sent no result")
	}
	return response.Results[0].GetValue(), 0, nil
}

// StatusOf converts a client error to a gRPC status. It uses etcd's own errors if etcd clients depend on their text.
func StatusOf(err error) error {
	switch {
	case errors.Is(err, client.ErrUnknownOutcome), errors.Is(err, client.ErrSessionExpired):
		return rpctypes.ErrGRPCTimeout
	case errors.Is(err, client.ErrNoQuorum):
		return rpctypes.ErrGRPCNoLeader
	case errors.Is(err, client.ErrBusy):
		return ErrOverloaded
	case errors.Is(err, client.ErrClosed):
		return rpctypes.ErrGRPCStopped
	case errors.Is(err, client.ErrNoSpace):
		return rpctypes.ErrGRPCNoSpace
	case errors.Is(err, client.ErrDenied):
		return status.Error(codes.PermissionDenied, err.Error())
	case errors.Is(err, client.ErrDamaged) && errors.Is(err, client.ErrInvalid):
		return status.Error(codes.DataLoss, err.Error())
	case errors.Is(err, client.ErrInvalid):
		return status.Error(codes.InvalidArgument, err.Error())
	case errors.Is(err, client.ErrInternal):
		return status.Error(codes.Internal, err.Error())
	}
	return status.Error(codes.Unavailable, err.Error())
}

// Describe returns the current state and settings of the etcd.
func (e Etcd) Describe(ctx context.Context) (*store.Info, error) {
	return Call(ctx, e, store.Describe, new(store.Nothing))
}

// Drop deletes the etcd if it meets the conditions in q.
func (e Etcd) Drop(ctx context.Context, q store.Deletion) error {
	_, err := Call(ctx, e, store.DropIf, &q)
	return err
}

// KeepAlive renews leases. ids must have between 1 and store.RenewalsMax elements.
func (e Etcd) KeepAlive(ctx context.Context, ids []int64) (*store.RenewalResult, error) {
	if len(ids) == 1 {
		// The leader can batch single renewals of many etcds.
		a, err := Call(ctx, e, store.KeepAlive, &pb.LeaseKeepAliveRequest{ID: ids[0]})
		result := &store.RenewalResult{TTLs: []int64{a.GetTTL()}}
		result.ID, result.Revision = a.GetHeader().GetClusterId(), a.GetHeader().GetRevision()
		return result, err
	}
	a, err := Call(ctx, e, store.KeepAlives, &store.Renewals{IDs: ids})
	if err == nil && len(a.TTLs) != len(ids) {
		return nil, status.Error(codes.Internal, "the leader has not answered for each lease")
	}
	return a, err
}

// EachPage reads a range page by page, at the revision of the first page. Only the first page has the correct header and
// count.
func (e Etcd) EachPage(ctx context.Context, q *pb.RangeRequest, visit func(*pb.RangeResponse) error) error {
	holdAt := time.Now().Add(holdAfter)
	for id := uint64(0); ; {
		a, err := Call(ctx, e, store.Range, q)
		if err != nil {
			return err
		}
		if id != 0 && id != a.Header.GetClusterId() {
			return ErrReplaced
		}
		n := int64(len(a.Kvs))
		if err := visit(a); err != nil || !a.More || n == 0 || n == q.Limit {
			return err
		}
		id = a.Header.GetClusterId()
		q = nextPageRequest(q, a)
		e = e.WithRetries()
		// If the hold fails, it is tried again after the next page. At worst the read finds its revision compacted.
		if time.Now().After(holdAt) && e.hold(ctx, q.Revision) == nil {
			holdAt = time.Now().Add(holdEvery)
		}
	}
}

// A read of several pages holds its revision once it has taken holdAfter, and again each holdEvery.
const (
	holdAfter = time.Second
	holdEvery = store.HoldMs * time.Millisecond / 3
)

// hold protects a revision from automatic compactions for a while. It writes nothing to an etcd that has none.
func (e Etcd) hold(ctx context.Context, revision int64) error {
	// The reader needs its memory and its retries for the pages.
	e.memory, e.retriesLeft = nil, nil
	info, err := e.Describe(ctx)
	if err == nil && info.KeepRevisions != 0 {
		_, err = Call(ctx, e, store.Hold, &store.HeldRevision{Revision: revision})
	}
	return err
}

// ErrReplaced is returned if a virtual etcd was deleted and recreated during a call.
var ErrReplaced = status.Error(codes.FailedPrecondition, "the virtual etcd was deleted")

// nextPageRequest returns the request for the keys after a page.
func nextPageRequest(q *pb.RangeRequest, page *pb.RangeResponse) *pb.RangeRequest {
	next := &pb.RangeRequest{
		Key: slices.Concat(page.Kvs[len(page.Kvs)-1].Key, []byte{0}), RangeEnd: q.RangeEnd, Revision: q.Revision, KeysOnly: q.KeysOnly,
		MinModRevision: q.MinModRevision, MaxModRevision: q.MaxModRevision, MinCreateRevision: q.MinCreateRevision, MaxCreateRevision: q.MaxCreateRevision,
	}
	if q.Revision <= 0 {
		next.Revision = page.Header.GetRevision()
	}
	if q.Limit > 0 {
		next.Limit = q.Limit - int64(len(page.Kvs))
	}
	return next
}

// rangeAttemptsMax limits the attempts to read a range at the current revision. An attempt fails if its revision is
// compacted between two pages.
const rangeAttemptsMax = 4

// Range reads a range of any size. After each page it calls checkSize with the approximate size so far, and stops if
// that returns an error.
func (e Etcd) Range(ctx context.Context, q *pb.RangeRequest, checkSize func(bytes int) error) (*pb.RangeResponse, error) {
	for range rangeAttemptsMax {
		if response, err := e.joinPages(ctx, q, checkSize); q.Revision > 0 || !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			return response, err
		}
	}
	return nil, status.Error(codes.Unavailable, "compactions follow each other faster than the range can be read")
}

func (e Etcd) joinPages(
	ctx context.Context, q *pb.RangeRequest, checkSize func(int) error,
) (joined *pb.RangeResponse, err error) {
	bytes := 0
	err = e.EachPage(ctx, q, func(a *pb.RangeResponse) error {
		if joined == nil {
			joined = a
		} else {
			joined.Kvs = append(joined.Kvs, a.Kvs...)
			joined.More = a.More
		}
		for _, kv := range a.Kvs {
			bytes += keyValueBytes + len(kv.GetKey()) + len(kv.GetValue())
		}
		return checkSize(bytes)
	})
	if err != nil {
		return nil, err
	}
	return joined, nil
}

// RangeAll returns a request for all keys at a revision. 0 means the current revision.
func RangeAll(revision int64) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision}
}

// keyValueBytes is the memory overhead of a key-value pair.
const keyValueBytes = 96

// SizeOf returns the approximate size of an event.
func SizeOf(e *mvccpb.Event) int {
	return keyValueBytes + 2*len(e.Kv.GetKey()) + len(e.Kv.GetValue()) + len(e.PrevKv.GetValue())
}

// revisionBytesMax is the size at which Events stops in the middle of a revision. One deletion can produce gigabytes of
// events.
const revisionBytesMax = 4 << 20

// Events reads the next piece of the history. The piece ends at a revision boundary unless it exceeds revisionBytesMax,
// in which case Skip is not 0.
func (e Etcd) Events(ctx context.Context, q store.EventsQuery) (*store.Events, error) {
	var events []*mvccpb.Event
	bytes := 0
	if q.Through == 0 {
		q.Through = math.MaxInt64
	}
	for {
		a, err := Call(ctx, e, store.ReadEvents, &q)
		if err != nil || a.Compacted != 0 {
			return a, err
		}
		events = append(events, a.List...)
		for _, event := range a.List {
			bytes += SizeOf(event)
		}
		if a.Skip == 0 || bytes > revisionBytesMax {
			a.List = events
			return a, nil
		}
		q.From = a.Next
		q.Skip = a.Skip
		q.Through = a.Next
	}
}
