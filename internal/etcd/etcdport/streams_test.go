package etcdport

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

func createRequest(q *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}
}

func TestLargeEventsWaitForMemory(t *testing.T) {
	for _, test := range []struct {
		// events is the number of events in the revision. Five events need more than one read of the history.
		events    int
		fragments bool
	}{{events: 1}, {events: 5}, {events: 5, fragments: true}} {
		withPort(t, func(c *fakeCluster) {
			history := &fakeHistory{perRead: 1}
			history.add(0 /* oldSize */, "-")
			history.add(0 /* oldSize */, "-")
			history.add(largeBytes, slices.Repeat([]string{"k"}, test.events)...)
			c.withHistory(history)
			c.heap.Store(fullHeap)
			s := c.begin(c.Context(), pb.Watch_Watch_FullMethodName,
				createRequest(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: 2, Fragment: test.fragments}))
			c.expectGate("at a full node", 1 /* waiters */, 0 /* reservedBytes */)
			c.heap.Store(0)
			time.Sleep(time.Second)
			c.expectGate("before the client reads", 0 /* waiters */, 0 /* reservedBytes */)
			events := 0
			for a := new(pb.WatchResponse); events == 0 || a.Fragment; events += len(a.Events) {
				if err := s.RecvMsg(a); err != nil {
					c.Fatal(err)
				}
			}
			if events != test.events {
				c.Errorf("%+v: the watcher got %d events, want all", test, events)
			}
		})
	}
}

func TestResponsesShareLargeValues(t *testing.T) {
	largeKV := &mvccpb.KeyValue{Key: []byte("k"), CreateRevision: 1, ModRevision: 2, Version: 3, Lease: -4, Value: make([]byte, sharedBytesMin)}
	if fields := largeKV.ProtoReflect().Descriptor().Fields().Len() + new(mvccpb.Event).ProtoReflect().Descriptor().Fields().Len(); fields != 9 {
		t.Fatal("encodeShared does not know all fields")
	}
	smallKV := &mvccpb.KeyValue{Key: []byte("s"), Value: []byte("v")}
	sent := &pb.WatchResponse{Header: store.Header(1, 2), WatchId: 7, Fragment: true, Events: []*mvccpb.Event{
		{Kv: largeKV, PrevKv: smallKV}, {Kv: smallKV}, {Type: mvccpb.Event_DELETE, Kv: smallKV, PrevKv: largeKV},
	}}
	pieces, err := encodeShared(sent)
	got := new(pb.WatchResponse)
	if err != nil || proto.Unmarshal(mem.BufferSlice(pieces).Materialize(), got) != nil || !proto.Equal(got, sent) {
		t.Fatalf("the response has changed: %v", err)
	}
	if len(pieces) < 2 || &pieces[1].ReadOnlyData()[0] != &largeKV.Value[0] {
		t.Error("the value is copied")
	}
}

func TestWatchesAreRefusedBeforeLeasesAndLocks(t *testing.T) {
	const memory = 2 << 20
	withPortOf(t, memory, func(c *fakeCluster) {
		conn := c.dial(0 /* pause */)
		watch := func(keyBytes int) (*pb.WatchResponse, error) {
			s, err := pb.NewWatchClient(conn).Watch(c.Context())
			if err != nil {
				return nil, err
			}
			// If Send fails, Recv returns the error.
			_ = s.Send(createRequest(&pb.WatchCreateRequest{Key: make([]byte, keyBytes)}))
			return s.Recv()
		}
		watch(memory / 16) // The first watcher with such a large key fits, and the second does not.
		if r, err := watch(memory / 16); !strings.Contains(r.GetCancelReason(), "--memory") {
			c.Errorf("a watcher that does not fit got %v and the error %v, want a cancellation that names --memory", r, err)
		}
		var err error
		for i := 0; err == nil && i < memory/streamBytes; i++ {
			_, err = watch(1)
		}
		if status.Code(err) != codes.Unavailable {
			c.Errorf("a stream that does not fit got %v, want Unavailable", err)
		}

		// A pending put uses up the connection's memory allowance.
		c.start(func() error {
			_, err := pb.NewKVClient(conn).Put(c.Context(), &pb.PutRequest{Value: make([]byte, c.gate.ByTag(1).Allowance()-1028)})
			return err
		})
		time.Sleep(100 * time.Millisecond) // The put crosses the network.
		c.heap.Store(memory)
		renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(c.Context())
		if err == nil {
			// If Send fails, Recv returns the error.
			_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1})
			_, err = renewals.Recv()
		}
		if err != nil {
			c.Errorf("a lease renewal failed while memory was full: %v", err)
		}
		waiterCtx := admit.WithOwner(c.callContext(idleGroup, "a"), c.gate.ByTag(1))
		if err := c.server.follow(waiterCtx, watchFrom(1).GetCreateRequest(), func(*mvccpb.Event) error { return io.EOF }); err != nil {
			c.Errorf("waiting for a lock failed while memory was full: %v", err)
		}
	})
}

func TestAWatchReservesMemoryForItsVirtualEtcdUntilItEnds(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		heldBytes := func() (bytes int64) {
			clients, _ := c.gate.Sample(c.Context(), time.Second)
			for client, usage := range clients {
				if client.Port == admit.Etcd && client.User == "a" && client.Host == "10.0.0.1" && client.Name == "grpc-go/"+grpc.Version {
					bytes += usage.HeldBytes
				}
			}
			return bytes
		}
		ctx, cancel := context.WithCancel(c.Context())
		c.begin(ctx, pb.Watch_Watch_FullMethodName, watchFrom(0))
		bytesBefore := heldBytes()
		cancel()
		if freedBytes := bytesBefore - heldBytes(); freedBytes != streamBytes+emptyWatcherBytes+1 {
			c.Errorf("the end of a watch frees %d of %d bytes, want the memory of the stream and its watcher", freedBytes, bytesBefore)
		}
	})
}
