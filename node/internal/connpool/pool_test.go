package connpool

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// The leader of the config group calls all nodes at once. Connecting to the last node must
// not end the call to the first.
func TestConnectionsToAllNodesAreKept(t *testing.T) {
	t.Parallel()
	c := New(insecure.NewCredentials(), nil, nil)
	t.Cleanup(c.Close)
	const nodes = 4_096
	var first grpc.ClientConnInterface
	for i := range nodes {
		conn, err := c.Get(fmt.Sprintf("node-%d:7000", i))
		if err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			first = conn
		}
	}
	if state := first.(*grpc.ClientConn).GetState(); state == connectivity.Shutdown {
		t.Errorf("with %d nodes the connection to the first is closed", nodes)
	}
}

// Calls that only wait on a dead connection must end when its keep-alive times out. If the node learns in another way
// that the peer is gone, and calls forget, the calls must end at once.
func TestHalfOpenConnectionsOfControllers(t *testing.T) {
	for isForgotten, timeLimit := range map[bool]time.Duration{true: 0, false: connAliveEvery + connAliveTimeout} {
		bubble.Test(t, func(t *testing.T) {
			const addr, first, second = "10.0.0.1:7000", "10.0.0.2", "10.0.0.3"
			network := memnet.New()
			server := grpc.NewServer(transport.ServerOptions()...)
			healthv1.RegisterHealthServer(server, health.NewServer())
			listener, err := network.Host("10.0.0.1").Listen(t.Context(), "tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			go server.Serve(listener)
			defer server.Stop()
			var sourceHost atomic.Pointer[memnet.Host] // The source host changes, so that only the first connection is dead.
			sourceHost.Store(network.Host(first))
			c := New(insecure.NewCredentials(), []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				return sourceHost.Load().DialContext(ctx, "tcp", addr)
			})}, nil)
			defer c.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 5*wait.Deadline)
			defer cancel()
			newClient := func() healthv1.HealthClient {
				conn, err := c.Get(addr)
				if err != nil {
					t.Fatal(err)
				}
				return healthv1.NewHealthClient(conn)
			}
			watch, err := newClient().Watch(ctx, &healthv1.HealthCheckRequest{})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := watch.Recv(); err != nil {
				t.Fatal(err)
			}
			network.Cut(first, "10.0.0.1")
			network.Cut("10.0.0.1", first)
			sourceHost.Store(network.Host(second))
			began := time.Now()
			if isForgotten {
				c.Forget(addr)
			}
			if _, err := watch.Recv(); err == nil || err == io.EOF || time.Since(began) > timeLimit {
				t.Fatalf("forget called %t: the waiting call has ended after %v with %v", isForgotten, time.Since(began), err)
			}
			if _, err := newClient().Check(ctx, &healthv1.HealthCheckRequest{}, grpc.WaitForReady(true)); err != nil {
				t.Errorf("forget called %t: a new call fails: %v", isForgotten, err)
			}
		})
	}
}
