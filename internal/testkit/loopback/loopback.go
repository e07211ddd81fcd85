// Package loopback gives the tests of one package their sockets, in real or in virtual time.
//
// A test inside [Virtual] gets a network in memory, on which 127.0.0.1 is the only host. Any other
// test gets the operating system's. So both kinds of tests can share the code that starts a server.
package loopback

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

// AnyPort is the address for a free port.
const AnyPort = "127.0.0.1:0"

// hosts has the *memnet.Host of each testing.TB that is inside Virtual.
var hosts sync.Map

// lingerTime is how long virtual time keeps running after a test, so that goroutines that wait for a timer can end.
const lingerTime = time.Minute

// Virtual runs a test in virtual time. Data takes [memnet.Latency] in each direction.
func Virtual(t *testing.T, test func(*testing.T)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		hosts.Store(t, memnet.New().Host("127.0.0.1"))
		t.Cleanup(func() {
			time.Sleep(lingerTime)
			hosts.Delete(t)
		})
		test(t)
	})
}

// Listen opens a TCP port, which is closed at the end of the test at the latest.
func Listen(t testing.TB, addr string) net.Listener {
	t.Helper()
	listen := new(net.ListenConfig).Listen
	if host, ok := hosts.Load(t); ok {
		listen = host.(*memnet.Host).Listen
	}
	listener, err := listen(context.Background(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

// Dialer returns the function that connects to the ports of Listen.
func Dialer(t testing.TB) func(ctx context.Context, addr string) (net.Conn, error) {
	dial := new(net.Dialer).DialContext
	if host, ok := hosts.Load(t); ok {
		dial = host.(*memnet.Host).DialContext
	}
	return func(ctx context.Context, addr string) (net.Conn, error) { return dial(ctx, "tcp", addr) }
}
