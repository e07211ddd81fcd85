package resp

import (
	"errors"
	"io"
	"net"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestProbeTellsClosedFromHalfClosed checks hangup.probe on a doubtful connection: one that has reached EOF, and whose
// client may have gone. It uses real sockets, because the probe depends on the kernel.
func TestProbeTellsClosedFromHalfClosed(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	// replyAfter connects a client, ends the client's input by calling the function end, and then sends it a reply.
	replyAfter := func(end func(*net.TCPConn) error) net.Conn {
		client, err := net.Dial("tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		server, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { server.Close() })
		endErr := end(client.(*net.TCPConn))
		_, readErr := io.ReadAll(server)
		_, writeErr := io.WriteString(server, "+OK\r\n")
		if err := errors.Join(endErr, readErr, writeErr); err != nil {
			t.Fatal(err)
		}
		return server
	}
	h := &hangup{shared: newHangups(), isWriting: func() bool { return false }}
	defer h.stop()
	h.readFailed(io.EOF)
	wait.For(t, "the connection to be doubtful", func() bool { return len(h.shared.semaphore) == 1 })

	h.probe(replyAfter((*net.TCPConn).CloseWrite))
	if h.shared.lastReset.Load() != nil {
		t.Error("a half-closed client counts as disconnected")
	}
	closedConn := replyAfter((*net.TCPConn).Close)
	wait.For(t, "the probe to notice the closed client", func() bool {
		h.probe(closedConn)
		return h.shared.lastReset.Load() != nil
	})
}
