package node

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

	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// A door takes as many connections as it has places for, closes the next one, and
// gives a place that became free to another.
func TestTheDoorIsFull(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var said bytes.Buffer
	door := &gate{Listener: inner, what: "gRPC", max: 1, spare: semaphore.NewWeighted(1), logger: slog.New(slog.NewTextHandler(&said, nil))}
	accepted := make(chan net.Conn, 10)
	ended := make(chan error, 1)
	go func() {
		for {
			c, err := door.Accept()
			if err != nil {
				ended <- err
				return
			}
			accepted <- c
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
	first := <-accepted
	defer (<-accepted).Close()
	for range 2 {
		refused := dial()
		refused.SetReadDeadline(time.Now().Add(wait.Deadline))
		if n, err := refused.Read(make([]byte, 1)); err != io.EOF && !strings.Contains(err.Error(), "reset") {
			t.Fatalf("a connection too many reads %d, %v", n, err)
		}
	}
	first.Close()
	first.Close() // which gives no second place
	dial()
	defer (<-accepted).Close()
	dial()
	inner.Close()
	<-ended
	if len(accepted) != 0 || strings.Count(said.String(), "too many connections") != 1 {
		t.Errorf("%d too many, said %q", len(accepted), said.String())
	}
}

// Clients that hold all places keep no node out, and no client gets one in passing.
func TestNodesFindAPlace(t *testing.T) { bubble.Test(t, testNodesFindAPlace) }

func testNodesFindAPlace(t *testing.T) {
	host := memnet.New().Host("10.0.0.1")
	listener := succeed(host.Listen(t.Context(), "tcp", ":7000"))(t)
	dial := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return host.DialContext(ctx, "tcp", addr) })
	door := &gate{Listener: listener, what: "gRPC", max: 3, nodes: true, logger: slog.New(slog.DiscardHandler)}
	server := grpc.NewServer(door.serverOptions()...)
	healthv1.RegisterHealthServer(server, health.NewServer())
	served := make(chan error, 1)
	go func() { served <- server.Serve(door) }()
	defer func() { server.Stop(); <-served }()
	ask := func(options ...grpc.DialOption) (again func() error) {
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
		if err := ask()(); err != nil {
			t.Fatalf("client %d: %v", i, err)
		}
	}
	if err := ask()(); status.Code(err) != codes.Unavailable {
		t.Errorf("a client too many: %v", err)
	}
	node := ask(grpc.WithUserAgent(wire.NodeAgent))
	if err := node(); err != nil {
		t.Fatalf("a node: %v", err)
	}
	if !door.crowded.Load() {
		t.Error("the client too many is forgotten before its time")
	}
	wait.For(t, "its connection is closed", func() bool { return !door.crowded.Load() })
	if err := node(); err != nil {
		t.Errorf("a node later on: %v", err)
	}
}

func TestOpenFilesAreShared(t *testing.T) {
	for _, limit := range []int{openFilesMin, 1024, 20_000, 1 << 20} {
		f := shareOpenFiles(limit)
		if least := min(f.stores, f.archives, f.grpc, f.resp, f.http); least < 10 || f.stores+f.archives+f.grpc+f.resp+f.http > limit*7/8 {
			t.Errorf("of %d: %+v", limit, f)
		}
	}
}
