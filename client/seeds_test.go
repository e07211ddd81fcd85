package client

import (
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func (w *mapWatch) watched() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.watchedAddr
}

func TestClientsSpreadOverTheirSeeds(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		clientsAt := make(map[string]int)
		for range 60 {
			c := f.client(Options{})
			wait.For(t, "the client watches the map", func() bool { return c.watch.watched() != "" })
			clientsAt[c.watch.watched()]++
		}
		for _, addr := range f.addrs() {
			// By chance, this fails once in a hundred million runs.
			if clientsAt[addr] < 3 {
				t.Fatalf("the clients are at %v, want about 20 at each node", clientsAt)
			}
		}
	})
}

// clientBehindBlackHoles returns a client whose servers are the cluster's first node, and eight that never respond.
func clientBehindBlackHoles(t *testing.T, f *fakeCluster) *Client {
	var holes []string
	for i := range 8 {
		holes = append(holes, fmt.Sprint("127.0.0.1:", 1+i))
	}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		if slices.Contains(holes, addr) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return loopback.Dialer(t)(ctx, addr)
	}
	dialer := &GRPCDialer{Options: []grpc.DialOption{grpc.WithContextDialer(dial)}}
	c, err := New(Options{Servers: append(slices.Clone(holes), f.nodes[0].addr), Dialer: dialer})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func TestOneSeedThatRespondsIsEnough(t *testing.T) {
	const limit = 300 * time.Millisecond
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		var clients []*Client
		for range 5 {
			c := clientBehindBlackHoles(t, f)
			if _, err := c.Put(contextWithTimeout(t, limit), "k", nil); err != nil {
				t.Fatal(err)
			}
			clients = append(clients, c)
		}
		time.Sleep(time.Second)
		f.nodes[0].server.Stop()
		f.withLock(func() { f.publish() })
		wait.WithinPromise(t, 2*limit, func() error {
			if slices.ContainsFunc(clients, func(c *Client) bool { return c.Map().Revision < 2 }) {
				return errSilent
			}
			return nil
		})
	})
}
