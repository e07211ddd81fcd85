package reach

import (
	"cmp"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

const clientIP, firstIP, secondIP = "10.0.0.9", "10.0.0.1", "10.0.0.2"

// fakeNode is a node of a cluster, by default node 1. In its maps, the node's name is its
// IP address.
type fakeNode struct {
	flotillav1.UnimplementedTunnelsServer
	flotillav1.UnimplementedClusterServer
	ip, cluster string
	id          uint64
	// refusals counts the requests for tunnels, unless it is nil.
	refusals *atomic.Int64
}

func (n fakeNode) Identify(context.Context, *flotillav1.IdentifyRequest) (*flotillav1.NodeIdentity, error) {
	return &flotillav1.NodeIdentity{ClusterId: n.cluster, Node: cmp.Or(n.id, 1)}, nil
}

func (n fakeNode) GetMap(context.Context, *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error) {
	return &flotillav1.ShardMap{ClusterId: n.cluster, Nodes: []*flotillav1.Node{{Name: n.ip}}}, nil
}

func (n fakeNode) Open(flotillav1.Tunnels_OpenServer) error {
	if n.refusals != nil {
		n.refusals.Add(1)
	}
	return status.Error(UnreachableCode, "the node is down")
}

// WatchMap sends five maps, one in each drainTime.
func (n fakeNode) WatchMap(_ *flotillav1.WatchMapRequest, s flotillav1.Cluster_WatchMapServer) error {
	for range 5 {
		if err := cmp.Or(tick.Sleep(s.Context(), drainTime), s.Send(new(flotillav1.ShardMap))); err != nil {
			return err
		}
	}
	return nil
}

func listen(t *testing.T, network *memnet.Network, ip string) net.Listener {
	l, err := network.Host(ip).Listen(t.Context(), "tcp", ip+":7000")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func (n fakeNode) serve(t *testing.T, network *memnet.Network) (stop func()) {
	server := grpc.NewServer()
	flotillav1.RegisterClusterServer(server, n)
	flotillav1.RegisterTunnelsServer(server, n)
	go server.Serve(listen(t, network, n.ip))
	t.Cleanup(server.Stop)
	return server.Stop
}

// connTo returns a connection to node 1 of the cluster "ours". The host name "both" resolves to firstIP and
// secondIP, which takes lookUpTime.
func connTo(t *testing.T, network *memnet.Network, host string, lookUpTime time.Duration, servers ...string) *Conn {
	c := New(Options{Servers: servers, Credentials: insecure.NewCredentials(), ConnectWait: time.Second})
	c.network.open = network.Host(clientIP).DialContext
	c.network.lookUp = func(ctx context.Context, host string) ([]string, error) {
		if host == "both" {
			return []string{firstIP, secondIP}, tick.Sleep(ctx, lookUpTime)
		}
		return []string{host}, nil
	}
	conn := c.Conn(Target{Addr: host + ":7000", ClusterID: "ours", Node: 1}, "tests", nil)
	t.Cleanup(c.Close)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// call makes up to the given number of calls, and returns the IP address of the first node
// that responds.
func call(t *testing.T, conn *Conn, calls int) (ip string, err error) {
	for range calls {
		var m *flotillav1.ShardMap
		if m, err = flotillav1.NewClusterClient(conn).GetMap(t.Context(), new(flotillav1.GetMapRequest)); err == nil {
			return m.Nodes[0].Name, nil
		}
	}
	return "", err
}

func TestANameWithABadFirstAddress(t *testing.T) {
	for name, test := range map[string]struct {
		acceptsConns bool
		lookUpTime   time.Duration
		calls        int
	}{
		"silent":                   {calls: 1},
		"accepts and says nothing": {acceptsConns: true, calls: 2},
		"slow look-up":             {lookUpTime: 1200 * time.Millisecond, calls: 2},
		"very slow look-up":        {lookUpTime: 5 * time.Second, calls: 6},
	} {
		bubble.Test(t, func(t *testing.T) {
			network := memnet.New()
			listen(t, network, firstIP)
			if !test.acceptsConns {
				network.Cut(clientIP, firstIP)
			}
			fakeNode{ip: secondIP, cluster: "ours"}.serve(t, network)
			if _, err := call(t, connTo(t, network, "both", test.lookUpTime), test.calls); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}

func TestNoCallReachesAnotherCluster(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		network := memnet.New()
		stop := fakeNode{ip: firstIP, cluster: "ours"}.serve(t, network)
		conn := connTo(t, network, firstIP, 0 /* lookUpTime */)
		if _, err := call(t, conn, 1 /* calls */); err != nil {
			t.Fatal(err)
		}
		stop()
		fakeNode{ip: firstIP, cluster: "theirs"}.serve(t, network)
		if _, err := call(t, conn, 3 /* calls */); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("got %v, want FailedPrecondition", err)
		}
	})
}

func TestADetourEndsWhenTheAddressWorks(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		network := memnet.New()
		fakeNode{ip: secondIP, cluster: "ours"}.serve(t, network)
		conn := connTo(t, network, firstIP, 0 /* lookUpTime */, secondIP+":7000")
		if ip, err := call(t, conn, 1 /* calls */); ip != secondIP {
			t.Fatalf("%q responds, want the server: %v", ip, err)
		}
		fakeNode{ip: firstIP, cluster: "ours"}.serve(t, network)
		time.Sleep(directPeriod + time.Second)
		if ip, err := call(t, conn, 1 /* calls */); ip != firstIP {
			t.Errorf("%q responds, want the node's own address: %v", ip, err)
		}
	})
}
