package admitrpc

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

const (
	budgetBytes = 100 << 20
	// fullHeap leaves room for waiters and connections, but for no reservation.
	fullHeap   = 70 << 20
	largeBytes = 1 << 20

	serverIP, clientIP = "10.0.0.1", "10.0.0.2"
	serverAddr         = serverIP + ":1"
)

type fakeHeap struct{ atomic.Int64 }

func (h *fakeHeap) Bytes() int { return int(h.Load()) }
func (*fakeHeap) Collect()     {}

// service echoes the payload (the field Frame) of unary calls, and passes streams to the test.
type service struct {
	flotillav1.UnimplementedKVServer
	streams chan flotillav1.KV_BatchServer
	handled atomic.Int64
}

func (s *service) Do(_ context.Context, q *flotillav1.Request) (*flotillav1.Response, error) {
	s.handled.Add(1)
	return &flotillav1.Response{Frame: q.Frame}, nil
}

func (s *service) Batch(stream flotillav1.KV_BatchServer) error {
	s.streams <- stream
	<-stream.Context().Done()
	return nil
}

// world is a server on a network in virtual time.
type world struct {
	*testing.T
	service
	heap    fakeHeap
	gate    *admit.Gate
	network *memnet.Network
	client  *memnet.Host
}

type anyServer interface {
	grpc.ServiceRegistrar
	Serve(net.Listener) error
	Stop()
}

func newAdmittingServer(gate *admit.Gate) anyServer {
	//lint:ignore SA1019 The etcd port accepts gzip in this way.
	acceptGzip := grpc.RPCDecompressor(grpc.NewGZIPDecompressor())
	return NewServer(Options{
		Gate: gate, Port: admit.GRPC, Credentials: insecure.NewCredentials(),
		MessageBytesMax: 16 << 20, PartsBytesMax: wire.PartsBytesMax, WindowBytes: 64 << 10, ReadBufferBytes: 8 << 10,
		User:      func(context.Context) string { return "ada" },
		IsNode:    wire.IsFromNode,
		MayBeNode: func(d wire.Dialer) bool { return d == wire.NodeDialer },
		Logger:    slog.New(slog.DiscardHandler),
	}, append(wire.ServerOptions(), acceptGzip)...)
}

func newPlainServer(*admit.Gate) anyServer { return grpc.NewServer(wire.ServerOptions()...) }

func withServer(t *testing.T, test func(*world)) { withServerOf(t, newAdmittingServer, test) }

func withServerOf(t *testing.T, newServer func(*admit.Gate) anyServer, test func(*world)) {
	bubble.Test(t, func(t *testing.T) {
		w := &world{T: t, network: memnet.New()}
		w.client = w.network.Host(clientIP)
		w.streams = make(chan flotillav1.KV_BatchServer)
		w.gate = admit.New(admit.Options{Budget: admit.Budget{Bytes: budgetBytes}, Heap: &w.heap})
		listener, err := w.network.Host(serverIP).Listen(t.Context(), "tcp", serverAddr)
		w.must(err)
		server := newServer(w.gate)
		flotillav1.RegisterKVServer(server, &w.service)
		go server.Serve(listener)
		t.Cleanup(func() {
			server.Stop()
			settle()
			if s := w.gate.Stats(); s.Promised != 0 || s.Awaited != 0 || s.Standing != 0 || s.Connections != 0 {
				t.Errorf("after the server has stopped: got %+v, want no reservations, standing memory or connections", s)
			}
			w.gate.Close()
		})
		test(w)
	})
}

// settle lets all goroutines run until they wait for a long timer.
func settle() {
	time.Sleep(250 * time.Millisecond)
	synctest.Wait()
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) dial(extraOptions ...grpc.DialOption) *grpc.ClientConn {
	options := append(wire.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return w.client.DialContext(ctx, "tcp", addr)
		}))
	conn, err := grpc.NewClient("passthrough:///"+serverAddr, append(options, extraOptions...)...)
	w.must(err)
	w.Cleanup(func() { conn.Close() })
	return conn
}

func request(bytes int) *flotillav1.Request { return &flotillav1.Request{Frame: make([]byte, bytes)} }

func batch(bytes int) *flotillav1.BatchRequest {
	return &flotillav1.BatchRequest{Requests: []*flotillav1.Request{request(bytes)}}
}

// start runs a function in the background, and waits until it has ended or blocks.
func start(do func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- do() }()
	settle()
	return result
}

func startCall(ctx context.Context, conn *grpc.ClientConn, q *flotillav1.Request) <-chan error {
	return start(func() error {
		_, err := flotillav1.NewKVClient(conn).Do(ctx, q)
		return err
	})
}

// open returns both ends of a new stream.
func (w *world) open(conn *grpc.ClientConn) (flotillav1.KV_BatchClient, flotillav1.KV_BatchServer) {
	stream, err := flotillav1.NewKVClient(conn).Batch(w.Context())
	w.must(err)
	return stream, <-w.streams
}

func startReceiving(stream flotillav1.KV_BatchServer) <-chan error {
	return start(func() error { return stream.RecvMsg(new(flotillav1.BatchRequest)) })
}
