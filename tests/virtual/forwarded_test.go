package virtual

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

var threeGroups = cluster.Shape{Shards: 4, Groups: 3}

// forwardedClient returns a client whose only server address is nodetest.ForwardedAddr.
func forwardedClient(t *testing.T, dial nodetest.Dialer, o client.Options) *client.Client {
	o.Servers = []string{nodetest.ForwardedAddr}
	o.Dialer = &client.GRPCDialer{Credentials: o.Credentials, Options: []grpc.DialOption{grpc.WithContextDialer(dial)}}
	kv, err := client.New(o)
	mustSucceed(t, err)
	t.Cleanup(func() { kv.Close() })
	return kv
}

// useEveryFeature makes calls that reach the leaders of all groups and use every kind of connection.
func useEveryFeature(t *testing.T, kv *client.Client) {
	t.Helper()
	const keys = 12
	ctx := t.Context()
	w, err := kv.WatchPrefix(ctx, "key")
	mustSucceed(t, err)
	defer w.Close()
	txn := kv.Txn()
	for i := range keys {
		txn.Then(client.PutOp(fmt.Sprint("key", i), make([]byte, 70_000)))
	}
	_, err = txn.Commit(ctx)
	mustSucceed(t, err)
	keyCount := 0
	for item, err := range kv.Scan(ctx, client.Prefix("key")) {
		mustSucceed(t, err)
		_, err = w.Next(ctx)
		mustSucceed(t, err)
		_, err = kv.Get(ctx, item.Key, client.Follower())
		mustSucceed(t, err)
		keyCount++
	}
	if keyCount != keys {
		t.Errorf("the scan has found %d of %d keys", keyCount, keys)
	}
	lock, err := kv.Lock(ctx, "job")
	mustSucceed(t, err)
	mustSucceed(t, lock.Unlock(ctx))
	s, err := kv.Subscribe(ctx, "news")
	mustSucceed(t, err)
	defer s.Close()
	_, err = kv.Publish(ctx, "news", []byte("hello"))
	mustSucceed(t, err)
	_, err = s.Next(ctx)
	mustSucceed(t, err)
}

// TestOneForwardedPortIsEnough checks that a client needs to reach only one node, wherever the nodes' advertised
// addresses lead. It reaches the other nodes through tunnels, which are connections that this node forwards.
func TestOneForwardedPortIsEnough(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, threeGroups)
		otherCluster := nodetest.NewSeparateCluster(t)
		otherCluster.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 1})
		for name, dialAdvertised := range map[string]nodetest.Dialer{
			"nothing": nodetest.DialRefused,
			"silence": nodetest.DialSilent,
			"another cluster": func(ctx context.Context, _ string) (net.Conn, error) {
				return otherCluster.DialDirect(ctx, otherCluster.GRPC(0))
			},
			"the same node": func(ctx context.Context, _ string) (net.Conn, error) { return c.DialDirect(ctx, c.GRPC(0)) },
		} {
			t.Log("the advertised addresses lead to", name)
			kv := forwardedClient(t, c.ForwardingDialer(0, dialAdvertised), client.Options{})
			useEveryFeature(t, kv)
			kv.Close()
		}
	})
}

func TestAForwardedClientSurvivesFailures(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, threeGroups)
		kv := forwardedClient(t, c.ForwardingDialer(0, nodetest.DialRefused), client.Options{})
		useEveryFeature(t, kv)
		c.Stop(0)
		c.Start(0)
		c.WaitReady(0)
		useEveryFeature(t, kv)
		c.Kill(1)
		useEveryFeature(t, kv)
	})
}

// TestEveryConnectionMayTakeLong checks that a client works if each dial takes 1.2 s, whether or not the advertised
// addresses are reachable.
func TestEveryConnectionMayTakeLong(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, threeGroups)
		for _, dialAdvertised := range []nodetest.Dialer{c.DialDirect, nodetest.DialSilent} {
			dial := c.ForwardingDialer(0, dialAdvertised)
			useEveryFeature(t, forwardedClient(t, func(ctx context.Context, addr string) (net.Conn, error) {
				if err := tick.Sleep(ctx, 1200*time.Millisecond); err != nil {
					return nil, err
				}
				return dial(ctx, addr)
			}, client.Options{}))
		}
	})
}

func TestAClientThatReachesAllNodesOpensNoTunnel(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, threeGroups)
		var tunnels atomic.Int64
		kv := clientAt(t, c, "10.9.0.1", client.Options{}, grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc,
			cc *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			if strings.Contains(method, "Tunnels") {
				tunnels.Add(1)
			}
			return open(ctx, d, cc, method, options...)
		}))
		useEveryFeature(t, kv)
		leader := c.LeaderOf("key0")
		c.Kill(leader)
		_, err := kv.Get(t.Context(), "key0")
		if n := tunnels.Load(); n > 0 || err != nil {
			t.Errorf("the client has asked for %d tunnels, and Get returned %v; want no tunnel and no error", n, err)
		}
	})
}

func TestATunnelKeepsTheRightsOfTheCaller(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		ca := tlstest.NewCA(t, "ca")
		c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		c.Adjust = func(i int, o *node.Options) {
			files := tlstest.FilesIn(t.TempDir())
			files.Write(t, ca.Node(t, c.Nodes[i].Host, "127.0.0.1"), ca)
			o.TLS = tlsfiles.Paths(files)
		}
		c.Bootstrap(3, threeGroups)
		dial := c.ForwardingDialer((c.LeaderOf("key0")+1)%3, nodetest.DialRefused)
		o := client.Options{Credentials: credentials.NewTLS(c.TLS)}
		useEveryFeature(t, forwardedClient(t, dial, o))
		o.User = "nobody"
		if _, err := forwardedClient(t, dial, o).Get(t.Context(), "key0"); !errors.Is(err, client.ErrDenied) {
			t.Errorf("an unknown user gets %v, want ErrDenied", err)
		}
	})
}
