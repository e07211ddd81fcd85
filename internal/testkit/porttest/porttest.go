// Package porttest gives tests ports on loopback that no other test takes.
package porttest

import (
	"net"
	"testing"
)

// ClosedAddr returns an address on loopback that refuses connections. The test may listen there later.
//
// A port that is merely closed may be assigned to any process that listens on port 0. To prevent that, a connection
// stays open on this port until the test ends.
func ClosedAddr(t testing.TB) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	keepOpen := func(c net.Conn, err error) {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
	}
	keepOpen(net.Dial("tcp", listener.Addr().String()))
	keepOpen(listener.Accept())
	return listener.Addr().String()
}
