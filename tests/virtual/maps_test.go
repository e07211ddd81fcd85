package virtual

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// countedConn counts the bytes that it receives.
type countedConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received.Add(int64(n))
	return n, err
}

// TestAMoveSendsLittleToAnIdleClient checks that an idle client receives few bytes when a shard moves, even if the
// node that sent it the shard map has stopped. A plain gRPC client, which asks for no deltas, must get whole maps.
func TestAMoveSendsLittleToAnIdleClient(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const shards, bytesMax = 16_384, 2000
		c.Bootstrap(3, cluster.Shape{Hash: "xxhash", Shards: shards, Groups: 2})
		var received atomic.Int64
		dial := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := c.Dial(ctx, "tcp", addr)
			return countedConn{conn, &received}, err
		})
		dialer := &client.GRPCDialer{Options: []grpc.DialOption{dial}}
		idleClient, err := client.New(client.Options{Servers: []string{c.GRPC(2)}, Dialer: dialer})
		if err != nil {
			t.Fatal(err)
		}
		defer idleClient.Close()
		m, err := idleClient.WaitMap(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		plainStream, err := c.ClusterClient(0).WatchMap(t.Context(), &flotillav1.WatchMapRequest{AfterRevision: m.Revision})
		if err != nil {
			t.Fatal(err)
		}
		checkMove := func(step string, shard uint64) {
			// The data groups are 2 and 3.
			otherGroup := 2 + 3 - m.Shards[shard].Group
			c.MoveShard(shard, uint64(otherGroup))
			wait.For(t, "the client knows of the move", func() bool { return idleClient.Map().Shards[shard].Group == otherGroup })
			time.Sleep(time.Second)
			n := received.Swap(0)
			t.Logf("%s: %d bytes", step, n)
			if n > bytesMax {
				t.Errorf("%s: the client has received %d bytes, want at most %d", step, n, bytesMax)
			}
		}
		received.Store(0)
		checkMove("a move", 7)
		if update, err := plainStream.Recv(); err != nil || update.Change != nil || len(update.Shards) != shards {
			t.Errorf("a plain client gets a map with %d shards (error %v), want the whole map", len(update.GetShards()), err)
		}
		c.Stop(2)
		checkMove("a move after the client's node has stopped", 8)
	})
}
