package shardkv

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	memoryLimit      = 64 << 20
	nodeIP, clientIP = "10.0.0.1", "10.0.0.2"
)

// largeValue is large enough that a connection has to wait if the node has no free memory.
var largeValue = strings.Repeat("x", 500_000)

type fakeHeap struct{ atomic.Int64 }

func (h *fakeHeap) Bytes() int { return int(h.Load()) }
func (*fakeHeap) Collect()     {}

// memoryTestServer is a server with all shards, one processor, and a heap size that the test controls.
type memoryTestServer struct {
	*testServer
	heap    fakeHeap
	gate    *admit.Gate
	network *memnet.Network
}

// serveWithMemoryLimit runs a test, and checks that no memory is still reserved afterwards.
func serveWithMemoryLimit(t *testing.T, test func(t *testing.T, b *memoryTestServer)) {
	bubble.Test(t, func(t *testing.T) {
		b := &memoryTestServer{network: memnet.New()}
		b.gate = admit.New(admit.Options{Budget: admit.Budget{Bytes: memoryLimit}, Heap: &b.heap, Cores: 1})
		b.testServer = newTestServer(t, testGroup, nil, func(o *Options) {
			o.Gate = b.gate
			o.Send = new(otherGroups).send
		})
		t.Cleanup(func() {
			b.server.Close()
			time.Sleep(time.Second)
			if s := b.gate.Stats(); s.Promised != 0 || s.Standing != 0 {
				t.Errorf("memory is still reserved after the test: %+v", s)
			}
			b.gate.Close()
		})
		b.assignShards(0, 1, 2, 3)
		b.level.Store(protocol.Highest)
		time.Sleep(time.Second)
		test(t, b)
	})
}

func (b *memoryTestServer) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (b *memoryTestServer) connect() *admit.Owner {
	return b.gate.Connect(admit.GRPC, "other:1", func() {})
}

// fillMemory reserves all free memory for another client. It returns the function that releases it.
func (b *memoryTestServer) fillMemory() (free func()) {
	// A read releases its memory just after it responds.
	synctest.Wait()
	reservation, err := b.connect().Take(b.Context(), b.gate.Stats().Free)
	b.must(err)
	return reservation.End
}

// submit starts a request of a client, or of another node if owner is nil.
func (b *memoryTestServer) submit(owner *admit.Owner, q *flotillav1.Request) <-chan *flotillav1.Response {
	done := make(chan *flotillav1.Response, 1)
	b.server.Submit(admit.WithOwner(b.Context(), owner), []*flotillav1.Request{q}, func(r *flotillav1.Response) { done <- r })
	time.Sleep(100 * time.Millisecond)
	return done
}

type fixedMap struct{ *shardmap.Map }

func (m fixedMap) Current() *shardmap.Map { return m.Map }
func (fixedMap) Changed() <-chan struct{} { return nil }
func (fixedMap) Refresh(uint64)           {}

// openPort opens the gRPC port, and returns the option with which clients reach it.
func (b *memoryTestServer) openPort() grpc.DialOption {
	server := admitrpc.NewServer(admitrpc.Options{
		Gate: b.gate, Port: admit.GRPC, Credentials: insecure.NewCredentials(),
		MessageBytesMax: memoryLimit, PartsBytesMax: wire.PartsBytesMax, WindowBytes: 64 << 10, ReadBufferBytes: 8 << 10,
		User: func(context.Context) string { return "" }, Logger: slog.New(slog.DiscardHandler),
	}, wire.ServerOptions()...)
	flotillav1.RegisterKVServer(server, b.server)
	listener, err := b.network.Host(nodeIP).Listen(b.Context(), "tcp", nodeIP+":1")
	b.must(err)
	go server.Serve(listener)
	b.Cleanup(server.Stop)
	host := b.network.Host(clientIP)
	return grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return host.DialContext(ctx, "tcp", addr) })
}

// goClient opens the gRPC port and returns a client that is connected to it.
func (b *memoryTestServer) goClient(options client.Options) *client.Client {
	m := &shardmap.Map{
		ClusterID: "cluster", Revision: 1, Level: protocol.Highest,
		Nodes:  []shardmap.Node{{ID: selfNode, Addr: nodeIP + ":1"}},
		Groups: []shardmap.Group{{ID: testGroup, Members: []shardmap.Member{{Replica: 1, Node: selfNode}}}},
	}
	for range 4 {
		m.Shards = append(m.Shards, shardmap.Assignment{Group: testGroup, Generation: 1})
	}
	options.Maps = fixedMap{m}
	options.Dialer = &client.GRPCDialer{Options: []grpc.DialOption{b.openPort()}}
	kv, err := client.New(options)
	b.must(err)
	b.Cleanup(func() { kv.Close() })
	return kv
}

// redisReadRequest returns a request for a Redis command that reads the key of shard 0.
func redisReadRequest(name string, args ...string) *flotillav1.Request {
	run := &flotillav1.Run{Args: [][]byte{[]byte(name), []byte(keyIn(0))}, Keys: []uint32{1}, Reads: true}
	for _, arg := range args {
		run.Args = append(run.Args, []byte(arg))
	}
	return newRequest(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
}
