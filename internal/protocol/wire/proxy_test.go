package wire

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestConnectionsAreDirect checks that a proxy in the environment is ignored. It dials
// 0.0.0.0, which is this machine, because gRPC never uses a proxy for 127.0.0.1.
func TestConnectionsAreDirect(t *testing.T) {
	var proxyConnections atomic.Int64
	proxy := listen(t)
	go func() {
		for {
			conn, err := proxy.Accept()
			if err != nil {
				return
			}
			proxyConnections.Add(1)
			conn.Close()
		}
	}()
	t.Setenv("HTTPS_PROXY", "http://"+proxy.Addr().String())
	t.Setenv("NO_PROXY", "")
	server := grpc.NewServer(ServerOptions()...)
	listener := listen(t)
	go server.Serve(listener)
	defer server.Stop()

	_, port, _ := net.SplitHostPort(listener.Addr().String())
	conn, err := grpc.NewClient("passthrough:///0.0.0.0:"+port, append(DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready && proxyConnections.Load() == 0; state = conn.GetState() {
		if !conn.WaitForStateChange(ctx, state) {
			t.Fatalf("the connection is still %v at the deadline, want Ready", state)
		}
	}
	if proxyConnections.Load() != 0 {
		t.Error("the proxy was asked")
	}
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}
