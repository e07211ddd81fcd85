package openfiles

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// A port accepts connections up to its limit and closes further ones. When a connection
// ends, another one can take its slot.
func TestAPortClosesConnectionsOverItsLimit(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var logged bytes.Buffer
	port := &ConnLimiter{Listener: inner, PortName: "gRPC", ConnsMax: 1, Spare: semaphore.NewWeighted(1), Logger: slog.New(slog.NewTextHandler(&logged, nil))}
	acceptedConns := make(chan net.Conn, 10)
	ended := make(chan error, 1)
	go func() {
		for {
			c, err := port.Accept()
			if err != nil {
				ended <- err
				return
			}
			acceptedConns <- c
		}
	}()
	dial := func() net.Conn {
		c, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	dial()
	dial()
	first := <-acceptedConns
	defer (<-acceptedConns).Close()
	for range 2 {
		refused := dial()
		refused.SetReadDeadline(time.Now().Add(wait.Deadline))
		if n, err := refused.Read(make([]byte, 1)); err != io.EOF && !strings.Contains(err.Error(), "reset") {
			t.Fatalf("a connection beyond the limit reads %d, %v", n, err)
		}
	}
	first.Close()
	// Closing twice must not free a second slot.
	first.Close()
	dial()
	defer (<-acceptedConns).Close()
	dial()
	inner.Close()
	<-ended
	if len(acceptedConns) != 0 || strings.Count(logged.String(), "too many connections") != 1 {
		t.Errorf("%d connections beyond the limit were accepted, and the log is %q", len(acceptedConns), logged.String())
	}
}

// Nodes can still connect when clients use all slots, and no client gets a slot that is
// meant for nodes.
func TestNodesCanConnectWhenClientsUseAllSlots(t *testing.T) { bubble.Test(t, testNodesCanConnect) }

func testNodesCanConnect(t *testing.T) {
	host := memnet.New().Host("10.0.0.1")
	listener, err := host.Listen(t.Context(), "tcp", ":7000")
	if err != nil {
		t.Fatal(err)
	}
	dial := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return host.DialContext(ctx, "tcp", addr) })
	port := &ConnLimiter{Listener: listener, PortName: "gRPC", ConnsMax: 3, ServesNodes: true, Logger: slog.New(slog.DiscardHandler)}
	server := grpc.NewServer(port.ServerOptions()...)
	healthv1.RegisterHealthServer(server, health.NewServer())
	served := make(chan error, 1)
	go func() { served <- server.Serve(port) }()
	defer func() { server.Stop(); <-served }()
	newCaller := func(options ...grpc.DialOption) (call func() error) {
		conn, err := grpc.NewClient("passthrough:///"+listener.Addr().String(), append(options, dial, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			_, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
			return err
		}
	}
	for i := range 3 {
		if err := newCaller()(); err != nil {
			t.Fatalf("a call of client %d, within the limit: %v", i, err)
		}
	}
	if err := newCaller()(); status.Code(err) != codes.Unavailable {
		t.Errorf("a client beyond the limit: got %v, want Unavailable", err)
	}
	callAsNode := newCaller(grpc.WithUserAgent(wire.NodeAgent))
	if err := callAsNode(); err != nil {
		t.Fatalf("a call of a node beyond the limit: %v", err)
	}
	if !port.hasUnproven.Load() {
		t.Error("the connection of the client beyond the limit was dropped too early")
	}
	wait.For(t, "that client's connection is closed", func() bool { return !port.hasUnproven.Load() })
	if err := callAsNode(); err != nil {
		t.Errorf("a later call of the node: %v", err)
	}
}

func TestOpenFilesAreShared(t *testing.T) {
	for _, limit := range []int{Min, 1024, 20_000, 1 << 20} {
		f := Divide(limit)
		if smallest := min(f.Stores, f.Archives, f.GRPC, f.RESP, f.HTTP); smallest < 10 || f.Stores+f.Archives+f.GRPC+f.RESP+f.HTTP > limit*7/8 {
			t.Errorf("a limit of %d files is shared as %+v, want at least 10 for each part, and 7/8 of the limit at most", limit, f)
		}
	}
}
