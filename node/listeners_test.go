package node

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"

	"github.com/flotilla-kv/flotilla/internal/flow/sockets"
)

// TestStartingNodeTurnsCallersAway checks that a connection that arrives before the node
// can serve ends at once, and the same port serves afterwards. A client would otherwise
// wait until the stores are open.
func TestStartingNodeTurnsCallersAway(t *testing.T) {
	l, err := listen(Options{Name: "n", Listen: "127.0.0.1:0", GossipListen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)}, sockets.NewPool(1<<20))
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	connect := func() net.Conn {
		t.Helper()
		conn, err := net.DialTimeout("tcp", l.addresses.GRPC, wait.Deadline)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if err := conn.SetDeadline(time.Now().Add(wait.Deadline)); err != nil {
			t.Fatal(err)
		}
		return conn
	}
	for range 3 {
		if n, err := connect().Read(make([]byte, 1)); !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("a starting node lets a caller wait: read %d bytes, %v", n, err)
		}
	}
	if err := l.stopTurningAway(); err != nil {
		t.Fatal(err)
	}
	caller := connect()
	served, err := l.grpc.Accept()
	if err != nil {
		t.Fatalf("after the start nobody is accepted: %v", err)
	}
	defer served.Close()
	if _, err := served.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(caller, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
}

func TestRespAdvertise(t *testing.T) {
	for addr, valid := range map[string]bool{
		"": true, "a.test": true, "a.test:65533": true, "::1": true, "[::1]:1": true,
		":1": false, "a:": false, "a:0": false, "a:65534": false, "a:x": false,
		"0.0.0.0:1": false, "a b": false, "[::1]": false,
	} {
		if err := (&Options{Name: "n", DataDir: "d", RespAdvertise: addr}).Validate(); (err == nil) != valid {
			t.Errorf("Validate with %q returns %v, want valid to be %v", addr, err, valid)
		}
	}
}
