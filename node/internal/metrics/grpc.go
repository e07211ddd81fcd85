package metrics

import (
	"bytes"
	"cmp"
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// GRPCCalls measures the requests of clients at the gRPC port. Requests from other nodes
// are not counted, because those nodes have counted them. Redirects are not counted either,
// because the client repeats the request at another node. Waits and refusals that the limits of a user cause are
// left out, because they say nothing about the node.
type GRPCCalls struct {
	byKind    [requeststats.KindCount]requeststats.Counter
	slowCount atomic.Uint64
	// Slow holds the last slow requests.
	Slow requeststats.Latest[*flotillav1.SlowRequest]
}

// Counts returns the requests since the node started.
func (g *GRPCCalls) Counts() (all requeststats.Counts) {
	for k := range g.byKind {
		all[k] = g.byKind[k].Count()
	}
	return all
}

// ServerOptions returns the interceptors that measure the requests.
func (g *GRPCCalls) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(func(ctx context.Context, q any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			request, ok := q.(*flotillav1.Request)
			if !ok || wire.IsFromNode(ctx) {
				return handle(ctx, q)
			}
			c := newClientCalls(g, ctx)
			c.recordRequests(time.Now(), []*flotillav1.Request{request})
			r, err := handle(ctx, q)
			if response, ok := r.(*flotillav1.Response); ok && err == nil {
				c.recordResponses(time.Now(), []*flotillav1.Response{response})
			}
			return r, err
		}),
		grpc.ChainStreamInterceptor(func(s any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			if info.FullMethod == flotillav1.KV_Batch_FullMethodName && !wire.IsFromNode(stream.Context()) {
				stream = &measuredStream{stream, newClientCalls(g, stream.Context())}
			}
			return handle(s, stream)
		}),
	}
}

// measuredStream is a client's Batch stream. It reads the clock once for each message.
type measuredStream struct {
	grpc.ServerStream
	calls *clientCalls
}

// RecvMsg implements grpc.ServerStream.
func (s *measuredStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if batch, ok := m.(*flotillav1.BatchRequest); ok && err == nil {
		s.calls.recordRequests(time.Now(), batch.Requests)
	}
	return err
}

// SendMsg implements grpc.ServerStream.
func (s *measuredStream) SendMsg(m any) error {
	err := s.ServerStream.SendMsg(m)
	if batch, ok := m.(*flotillav1.BatchResponse); ok && err == nil {
		s.calls.recordResponses(time.Now(), batch.Responses)
	}
	return err
}

// clientCalls tracks a client's unanswered requests. The server limits their number.
type clientCalls struct {
	totals *GRPCCalls
	client string
	// ctx is the context of the gRPC call, which knows its user.
	ctx context.Context

	mu sync.Mutex
	// unanswered is keyed by request ID.
	unanswered map[uint64]openCall
}

// openCall describes an unanswered request.
type openCall struct {
	arrivedAt time.Time
	kind      requeststats.Kind
	// commands is the number of commands if the request is a frame (a bundle of small commands), and otherwise 1.
	commands int
	command  string
	// key is the beginning of the request's first key.
	key []byte
	// database is set if the request is a Redis command. Otherwise the database is part of
	// the key.
	database uint32
	shard    uint64
	group    uint64
}

func newClientCalls(totals *GRPCCalls, ctx context.Context) *clientCalls {
	c := &clientCalls{totals: totals, ctx: ctx, unanswered: make(map[uint64]openCall)}
	if caller, ok := peer.FromContext(ctx); ok {
		c.client = caller.Addr.String()
	}
	return c
}

func (c *clientCalls) recordRequests(now time.Time, batch []*flotillav1.Request) {
	// Copy all keys into one buffer, so that they do not keep large messages in memory.
	var keys []byte
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, q := range batch {
		if wire.IsProbe(q) {
			continue
		}
		call := openCall{arrivedAt: now, shard: q.GetShard(), group: q.GetGroup()}
		var key []byte
		first, n := firstCommand(q)
		call.commands = n
		call.kind, call.command, key = describe(first)
		if len(q.GetOps()) > 0 {
			call.database = q.GetOps()[0].GetRun().GetDatabase()
		}
		keyStart := len(keys)
		keys = append(keys, key[:min(len(key), requeststats.KeyBytesMax)]...)
		call.key = keys[keyStart:len(keys):len(keys)]
		c.unanswered[q.GetId()] = call
	}
}

func (c *clientCalls) recordResponses(now time.Time, batch []*flotillav1.Response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range batch {
		call, known := c.unanswered[r.GetId()]
		if !known {
			continue
		}
		delete(c.unanswered, r.GetId())
		invalid, failed, isRedirect := outcomeOf(r)
		if isRedirect || r.GetRefusal().GetKind() == refusals.Limited {
			continue
		}
		call.arrivedAt = call.arrivedAt.Add(time.Duration(r.GetLimitedUs()) * time.Microsecond)
		took := now.Sub(call.arrivedAt)
		n := call.commands - countRefused(r) // The client sends refused commands again.
		if n <= 0 {
			continue
		}
		c.totals.byKind[call.kind].Add(took, n, n*invalid, n*failed)
		if took >= requeststats.SlowTime {
			c.totals.slowCount.Add(uint64(n))
			slow := call.slowRequest(c.client, now, r, invalid+failed > 0)
			slow.User = strings.ToValidUTF8(admitrpc.SeatOf(c.ctx).User(), "?")
			c.totals.Slow.Add(slow)
		}
	}
}

func (o *openCall) slowRequest(client string, now time.Time, r *flotillav1.Response, failed bool) *flotillav1.SlowRequest {
	db, key := keyname.Split(o.key)
	shard := o.shard // Copy the shard, so that o does not escape to the heap.
	return &flotillav1.SlowRequest{EndMs: now.UnixMilli(), TookUs: now.Sub(o.arrivedAt).Microseconds(), Door: "grpc", Client: client,
		Command: o.command, Key: bytes.Clone(key), Database: max(uint32(db), o.database), Shard: &shard, Group: o.group, Failed: failed,
		SpentUs: int64(r.GetSpentUs()), LogUs: int64(r.GetLogUs())}
}

// outcomeOf classifies a response. invalid is 1 if the request was invalid, and failed is 1
// if the cluster could not carry it out. isRedirect is true if the client has to ask elsewhere.
func outcomeOf(r *flotillav1.Response) (invalid, failed int, isRedirect bool) {
	switch r.GetCode() {
	case flotillav1.Code_OK:
		return 0, 0, false
	case flotillav1.Code_NOT_LEADER, flotillav1.Code_MOVED, flotillav1.Code_ELSEWHERE, flotillav1.Code_UNAVAILABLE:
		return 0, 0, true
	case flotillav1.Code_INVALID, flotillav1.Code_SESSION_EXPIRED:
		if !r.GetNoSpace() {
			return 1, 0, false
		}
	}
	return 0, 1, false
}

// firstCommand returns the first command of a frame (a bundle of small commands) as a request, and the number of commands. It
// returns any other request unchanged, with a count of 1.
func firstCommand(q *flotillav1.Request) (first *flotillav1.Request, n int) {
	first = q
	for i, c := range frame.Commands(q.GetFrame()) {
		n++
		if i == 0 {
			ops, _ := wire.AppendOps(nil, c)
			first = &flotillav1.Request{Ops: ops}
		}
	}
	return first, max(n, 1)
}

// countRefused counts the commands of a frame that were refused.
func countRefused(r *flotillav1.Response) (n int) {
	for reply, rest, ok := frame.CutAnswer(r.GetFrame()); ok; reply, rest, ok = frame.CutAnswer(rest) {
		if len(reply) == 0 {
			n++
		}
	}
	return n
}

// describe returns the kind of a request, the name of its first operation, and its first key.
func describe(q *flotillav1.Request) (kind requeststats.Kind, command string, key []byte) {
	if txn := q.GetTxn(); txn != nil {
		return requeststats.Transaction, strings.ToLower(txn.GetStep().String()), nil
	}
	if len(q.GetOps()) == 0 {
		return requeststats.Other, "outcome", nil
	}
	kind, command, key = describeOp(q.GetOps()[0])
	for _, op := range q.GetOps()[1:] {
		if opKind, _, _ := describeOp(op); opKind == requeststats.Write {
			kind = requeststats.Write
		}
	}
	if len(q.GetCompares()) > 0 {
		kind = requeststats.Transaction
	}
	return kind, command, key
}

func describeOp(op *flotillav1.Op) (kind requeststats.Kind, command string, key []byte) {
	if run := op.GetRun(); run != nil {
		return describeRun(run)
	}
	opInfo, key, _, _ := wire.OpFields(op)
	kind = requeststats.Read
	if opInfo.Writes {
		kind = requeststats.Write
	}
	return kind, cmp.Or(opInfo.Name, "other"), key
}

func describeRun(run *flotillav1.Run) (kind requeststats.Kind, command string, key []byte) {
	kind = requeststats.Write
	command = "unknown"
	if run.GetReads() {
		kind = requeststats.Read
	}
	args := run.GetArgs()
	if len(args) == 0 {
		return kind, command, nil
	}
	if c := catalog.FindAtLeader(args); c != nil {
		command = c.Name
		if c.Group == "scripting" {
			kind = requeststats.Script
		}
	}
	if keys := run.GetKeys(); len(keys) > 0 && int(keys[0]) < len(args) {
		key = args[keys[0]]
	}
	return kind, command, key
}
