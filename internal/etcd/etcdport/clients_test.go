package etcdport

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

const (
	// testMemory is too small for speculative reads (see speculativeBytes), so each large read must first learn the size of
	// its response.
	testMemory = 100 << 20
	// fullHeap is a heap size that leaves room for waiters and connections, but not for a reservation of memory.
	fullHeap = 70 << 20

	portAddr = "10.0.0.1:2379"
)

type fakeHeap struct{ atomic.Int64 }

func (h *fakeHeap) Bytes() int { return int(h.Load()) }
func (*fakeHeap) Collect()     {}

// leaveFree takes a reservation for another owner, so large that only the given number of bytes stays free.
func (c *fakeCluster) leaveFree(bytes int) *admit.Reservation {
	reservation, _ := c.gate.ByTag(1).TryTake(c.gate.Stats().Free - bytes)
	c.Cleanup(reservation.End)
	return reservation
}

// slowConn pauses before each read.
type slowConn struct {
	net.Conn
	pause time.Duration
}

func (c slowConn) Read(b []byte) (int, error) {
	time.Sleep(c.pause)
	return c.Conn.Read(b[:min(len(b), 16<<10)])
}

// dial connects a client that buffers only 64 KiB of a response until the test receives it. The client pauses
// before each read from its socket.
func (c *fakeCluster) dial(pause time.Duration) *grpc.ClientConn {
	cc, err := grpc.NewClient("passthrough:///a.etcd.test", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(testMemory)),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			conn, err := c.host.DialContext(ctx, "tcp", portAddr)
			return slowConn{conn, pause}, err
		}))
	if err != nil {
		c.Fatal(err)
	}
	c.Cleanup(func() {
		cc.Close()
		time.Sleep(pause)
	})
	return cc
}

// beginPost sends a call in JSON over a new connection, and does not read the body of the response.
func (c *fakeCluster) beginPost(path, body string) (*http.Response, error) {
	request, err := http.NewRequestWithContext(c.Context(), http.MethodPost, "http://"+portAddr+"/v3/"+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Host = "a.etcd.test"
	return (&http.Transport{DialContext: c.host.DialContext, DisableKeepAlives: true, ResponseHeaderTimeout: 4 * bodyTimeout}).RoundTrip(request)
}

func (c *fakeCluster) post(path, body string) error {
	r, err := c.beginPost(path, body)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if r.StatusCode != http.StatusOK {
		return fmt.Errorf("%d: %s", r.StatusCode, text)
	}
	return err
}
