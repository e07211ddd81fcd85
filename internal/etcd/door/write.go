package door

import (
	"cmp"
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
)

// A write cannot run again, so its reply is always kept. A write that returns values therefore asks in advance, for a
// guess: as much as such writes to its virtual etcd have lately returned.

// returns says which values the reply to a write can have.
type returns int

const (
	noValues returns = iota
	// singleValues are those of keys that the request names one by one.
	singleValues
	rangesOfValues
)

const (
	// rangeGuessBytes is the smallest guess for rangesOfValues, and firstGuessBytes the one before any reply.
	rangeGuessBytes = 512 << 10
	firstGuessBytes = 8 << 20
	// guessDecay is the part of a guess that a smaller reply takes away.
	guessDecay = 8
)

func returnsIf(wanted, isRange bool) returns {
	switch {
	case !wanted:
		return noValues
	case isRange:
		return rangesOfValues
	}
	return singleValues
}

func putReturns(q *pb.PutRequest) returns { return returnsIf(q.GetPrevKv(), false) }

func deleteReturns(q *pb.DeleteRangeRequest) returns {
	return returnsIf(q.GetPrevKv(), len(q.GetRangeEnd()) > 0)
}

func rangeReturns(q *pb.RangeRequest) returns {
	return returnsIf(q != nil && !q.CountOnly, len(q.GetRangeEnd()) > 0 && q.GetLimit() != 1)
}

func txnReturns(q *pb.TxnRequest) (most returns) {
	for _, branch := range [][]*pb.RequestOp{q.GetSuccess(), q.GetFailure()} {
		for _, op := range branch {
			most = max(most, putReturns(op.GetRequestPut()), deleteReturns(op.GetRequestDeleteRange()),
				rangeReturns(op.GetRequestRange()), txnReturns(op.GetRequestTxn()))
		}
	}
	return most
}

// write runs a write for a client, which is sent the response next.
func write[Q, A any](ctx context.Context, s *Server, op store.Op[Q, A], q *Q, values returns) (*A, error) {
	if values == noValues {
		return call(ctx, s, op, q)
	}
	a, err := s.admit(ctx, useOf(false))
	if err != nil {
		return nil, err
	}
	lately := &a.tenant.replyBytes[values]
	memory := s.newReplyMemory(ctx)
	defer memory.handOver()
	guess := int(lately.Load())
	if values == rangesOfValues {
		guess = max(cmp.Or(guess, firstGuessBytes), rangeGuessBytes)
	}
	guess = memory.bounded(2 * guess) // The reply is also written to the log.
	if guess > tinyBytes && !memory.fits(guess) {
		// The new promise replaces that of the request.
		if err := memory.wait(guess + sizeOf(q)*admit.RequestCopies/admit.ReplyCopies); err != nil {
			return nil, err
		}
	}
	response, err := virtual.Call(ctx, a.Etcd, op, q)
	if err == nil {
		before := lately.Load()
		lately.Store(max(int64(sizeOf(response)), before-before/guessDecay))
	}
	return response, s.check(a, err)
}

func sizeOf(message any) int {
	m, _ := message.(proto.Message)
	return proto.Size(m)
}
