package node

import (
	"log/slog"
	"net"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestTheSocketsOfAllPortsCountAgainstTheBudget leaves data unread at each port.
func TestTheSocketsOfAllPortsCountAgainstTheBudget(t *testing.T) {
	const anyPort = "127.0.0.1:0"
	logger := slog.New(slog.DiscardHandler)
	n := &Node{logger: logger, options: Options{Name: "n", Listen: anyPort, GossipListen: anyPort, EtcdListen: anyPort, Logger: logger}}
	n.openAdmission()
	defer n.admission.Close()
	l, err := listen(n.options, n.sockets)
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	if err := l.stopTurningAway(); err != nil {
		t.Fatal(err)
	}
	const unreadBytes = 4 << 10
	for name, port := range map[string]net.Listener{"gRPC": l.grpc, "Redis": l.resp, "HTTP": l.http, "etcd": l.etcd} {
		before := n.sockets.Measure()
		client, err := net.Dial("tcp", port.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		server, err := port.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		if _, isBare := server.(*net.TCPConn); isBare {
			t.Fatalf("a connection to the %s port is in no pool", name)
		}
		if _, err := client.Write(make([]byte, unreadBytes)); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "the pool to measure the "+name+" port", func() bool { return n.sockets.Measure() >= before+unreadBytes })
	}
	n.admission.SetBudget(admit.Budget{Bytes: unreadBytes})
	wait.For(t, "the pool to follow the budget", func() bool { return n.sockets.Excess() > 0 })
}
