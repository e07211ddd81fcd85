// Package lossy makes a Go client lose the responses to writes that have taken effect.
package lossy

import (
	"context"
	"slices"
	"sync"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// DialOption returns an option for client.GRPCDialer. It calls the function shouldLose, from any goroutine, for each
// response to a write or to the decision of a transaction that writes. If that function returns true, the client's
// call fails at once with client.ErrUnknownOutcome.
//
// Dropping the response would not have that effect, because the client would send the write again and get the
// recorded response. So the response is replaced by an error that makes the client give up.
func DialOption(shouldLose func() bool) grpc.DialOption {
	losses := &losses{shouldLose: shouldLose, lost: make(map[writeID]bool), hasPreparedWrite: make(map[writeID]bool)}
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn,
		method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		inner, err := open(ctx, desc, cc, method, options...)
		if err != nil || method != flotillav1.KV_Batch_FullMethodName {
			return inner, err
		}
		return &stream{ClientStream: inner, losses: losses, writes: make(map[uint64]writeID)}, nil
	})
}

// writeID identifies a write across all its attempts.
type writeID struct{ client, seq uint64 }

// losses tracks the writes whose responses are lost. The client may already have abandoned the attempt whose response
// was replaced, and then never sees the error. So all later attempts of that write lose their responses too.
type losses struct {
	shouldLose func() bool

	// mu guards lost and hasPreparedWrite.
	mu   sync.Mutex
	lost map[writeID]bool
	// hasPreparedWrite marks the transactions in which a participant was asked to prepare a write. The key is the ID of
	// the request that decides the transaction.
	hasPreparedWrite map[writeID]bool
}

func (l *losses) isLost(write writeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.lost[write] && l.shouldLose() {
		l.lost[write] = true
	}
	return l.lost[write]
}

// stream is a Batch stream.
type stream struct {
	grpc.ClientStream
	losses *losses

	// mu guards writes.
	mu sync.Mutex
	// writes holds the writes that have no response yet, by request ID.
	writes map[uint64]writeID
}

// SendMsg implements grpc.ClientStream.
func (s *stream) SendMsg(m any) error {
	s.mu.Lock()
	for _, q := range m.(*flotillav1.BatchRequest).GetRequests() {
		if q.GetSession() != nil && s.losses.isDecidingWrite(q) {
			s.writes[q.GetId()] = writeID{q.GetSession().GetClientId(), q.GetSession().GetSeq()}
		}
	}
	s.mu.Unlock()
	return s.ClientStream.SendMsg(m)
}

// isDecidingWrite reports whether a request is the one with which a write takes effect.
// A read over several groups may have a decision too, but its outcome is never unknown.
func (l *losses) isDecidingWrite(q *flotillav1.Request) bool {
	ops := slices.Concat(q.GetOps(), q.GetOtherwise())
	for _, p := range q.GetTxn().GetParts() {
		ops = append(ops, slices.Concat(p.GetOps(), p.GetOtherwise())...)
	}
	hasWrites := slices.ContainsFunc(ops, wire.IsWrite)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch txn := q.GetTxn(); txn.GetStep() {
	case flotillav1.Txn_PREPARE:
		if hasWrites {
			l.hasPreparedWrite[writeID{txn.GetHome().GetClientId(), txn.GetHome().GetSeq()}] = true
		}
		return false
	case flotillav1.Txn_DECIDE:
		return hasWrites || l.hasPreparedWrite[writeID{q.GetSession().GetClientId(), q.GetSession().GetSeq()}]
	}
	return hasWrites
}

// RecvMsg implements grpc.ClientStream.
func (s *stream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	responses := m.(*flotillav1.BatchResponse).GetResponses()
	for i, p := range responses {
		tookEffect := p.GetCode() == flotillav1.Code_OK && p.GetVerdict() != flotillav1.Txn_ABORTED
		if write, isWrite := s.takeRequest(p.GetId()); isWrite && tookEffect && s.losses.isLost(write) {
			responses[i] = &flotillav1.Response{Id: p.GetId(), Code: flotillav1.Code_INTERNAL, Message: lostMessage}
		}
	}
	return nil
}

const lostMessage = "the test has lost the answer on purpose"

// takeRequest forgets a request, and reports whether it was a write.
func (s *stream) takeRequest(id uint64) (write writeID, isWrite bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	write, isWrite = s.writes[id]
	delete(s.writes, id)
	return write, isWrite
}
