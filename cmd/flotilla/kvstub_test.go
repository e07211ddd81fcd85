package main

import (
	"bytes"
	"context"
	"strconv"
	"sync"
	"testing"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// kvStub imitates a cluster with one node and one shard, as far as the data commands need it.
type kvStub struct {
	flotillav1.UnimplementedKVServer
	flotillav1.UnimplementedClusterServer
	addr string

	// mu guards the fields below.
	mu    sync.Mutex
	items map[string]*flotillav1.Result
	// previous holds each key's value before its last write.
	previous   map[string]*flotillav1.Result
	writeCount uint64
	reads      int
	// If stale is true, every twentieth read returns the key's previous value.
	stale bool
	// code is the code of all responses. Operations run only if it is OK.
	code flotillav1.Code

	// watchStarts records where each watch has asked to start.
	watchStarts []*flotillav1.WatchFrom
}

func newKVStub(t *testing.T, options ...grpc.ServerOption) *kvStub {
	listener := loopback.Listen(t, loopback.AnyPort)
	s := &kvStub{addr: listener.Addr().String(), items: make(map[string]*flotillav1.Result), previous: make(map[string]*flotillav1.Result)}
	server := grpc.NewServer(options...)
	flotillav1.RegisterKVServer(server, s)
	flotillav1.RegisterClusterServer(server, s)
	served := make(chan struct{})
	go func() {
		defer close(served)
		server.Serve(listener)
	}()
	t.Cleanup(func() {
		server.Stop()
		<-served
	})
	return s
}

func (s *kvStub) WatchMap(_ *flotillav1.WatchMapRequest, stream grpc.ServerStreamingServer[flotillav1.ShardMap]) error {
	err := stream.Send(&flotillav1.ShardMap{
		ClusterId: "stub",
		Revision:  1,
		Level:     protocol.Serving,
		Shards:    []*flotillav1.Assignment{{Group: 2, Generation: 1}},
		Groups:    []*flotillav1.Group{{Id: 2, Members: []*flotillav1.GroupMember{{ReplicaId: 1, NodeId: 1}}}},
		Nodes:     []*flotillav1.Node{{Id: 1, State: "up", Addr: s.addr}},
	})
	if err == nil {
		<-stream.Context().Done()
	}
	return err
}

func (s *kvStub) GetMap(context.Context, *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error) {
	return &flotillav1.ShardMap{}, nil
}

func (s *kvStub) Batch(stream grpc.BidiStreamingServer[flotillav1.BatchRequest, flotillav1.BatchResponse]) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return nil
		}
		response := new(flotillav1.BatchResponse)
		s.mu.Lock()
		for _, q := range m.GetRequests() {
			p := &flotillav1.Response{Id: q.GetId(), Compared: true, Code: s.code}
			if s.code == flotillav1.Code_OK {
				p.Results = s.doAll(q.GetOps())
				for _, command := range frame.Commands(q.GetFrame()) {
					var ops []*flotillav1.Op
					if !command.IsSkipped() {
						ops, _ = wire.AppendOps(nil, command)
					}
					p.Frame = wire.AppendAnswer(p.Frame, s.doAll(ops))
				}
			}
			response.Responses = append(response.Responses, p)
		}
		s.mu.Unlock()
		if err := stream.Send(response); err != nil {
			return err
		}
	}
}

func (s *kvStub) doAll(ops []*flotillav1.Op) (results []*flotillav1.Result) {
	for _, op := range ops {
		results = append(results, s.do(op))
	}
	return results
}

func (s *kvStub) do(op *flotillav1.Op) *flotillav1.Result {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get:
		s.reads++
		if s.stale && s.reads%20 == 0 {
			return lookUp(s.previous, o.Get.GetKey())
		}
		return lookUp(s.items, o.Get.GetKey())
	case *flotillav1.Op_Put:
		previous := lookUp(s.items, o.Put.GetKey())
		c := o.Put.GetCondition()
		failsIfAbsent := c == flotillav1.Put_IF_ABSENT && previous.GetExisted()
		failsIfValue := c == flotillav1.Put_IF_VALUE && !bytes.Equal(previous.GetValue(), o.Put.GetExpected())
		if failsIfAbsent || failsIfValue {
			previous.Status = flotillav1.Result_CONDITION_FAILED
			return previous
		}
		return s.write(o.Put.GetKey(), o.Put.GetValue())
	case *flotillav1.Op_Delete:
		previous := lookUp(s.items, o.Delete.GetKey())
		s.previous[string(o.Delete.GetKey())] = previous
		delete(s.items, string(o.Delete.GetKey()))
		return previous
	case *flotillav1.Op_Incr:
		previous := lookUp(s.items, o.Incr.GetKey())
		n, err := strconv.ParseInt(string(previous.GetValue()), 10, 64)
		if err != nil && previous.GetExisted() {
			return &flotillav1.Result{Status: flotillav1.Result_NOT_AN_INTEGER}
		}
		r := s.write(o.Incr.GetKey(), strconv.AppendInt(nil, n+o.Incr.GetBy(), 10))
		r.Number = n + o.Incr.GetBy()
		return r
	case *flotillav1.Op_Clear:
		for key := range s.items {
			if bytes.HasPrefix([]byte(key), o.Clear.GetPrefix()) {
				delete(s.items, key)
			}
		}
	}
	return new(flotillav1.Result)
}

func (s *kvStub) write(key, value []byte) *flotillav1.Result {
	s.writeCount++
	s.previous[string(key)] = lookUp(s.items, key)
	s.items[string(key)] = &flotillav1.Result{Value: value, Version: s.writeCount}
	return &flotillav1.Result{Version: s.writeCount}
}

func lookUp(items map[string]*flotillav1.Result, key []byte) *flotillav1.Result {
	item := items[string(key)]
	if item.GetVersion() == 0 {
		return &flotillav1.Result{Status: flotillav1.Result_ABSENT}
	}
	return &flotillav1.Result{Value: item.GetValue(), Version: item.GetVersion(), Existed: true}
}
