package node

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Init is called at all nodes at once, right after their start. One call succeeds, the
// others fail with the ID of the new cluster, and all nodes serve in it.
func TestInitAtAllNodesAtOnce(t *testing.T) {
	for round := range 6 {
		t.Run(fmt.Sprint(round), func(t *testing.T) { inWorld(t, testInitAtAllNodesAtOnce) })
	}
}

func testInitAtAllNodesAtOnce(t *testing.T, cl *world) {
	nodes := []testNode{cl.add(), cl.add(), cl.add()}
	errs := make([]error, len(nodes))
	var inits sync.WaitGroup
	for i, n := range nodes {
		inits.Go(func() { errs[i] = n.Init(t.Context(), 16 /* shards */, 3 /* replicas */, 2 /* groups */) })
	}
	inits.Wait()
	for i := range nodes {
		cl.WaitReady(i)
	}
	id, _ := nodes[0].ctrl.Identity()
	succeeded := 0
	for i, err := range errs {
		if other, _ := nodes[i].ctrl.Identity(); other.ClusterID != id.ClusterID {
			t.Errorf("n%d is in cluster %s, n1 in %s", i+1, other.ClusterID, id.ClusterID)
		}
		if err == nil {
			succeeded++
		} else if !strings.Contains(err.Error(), id.ClusterID) {
			t.Errorf("init at n%d does not name cluster %s: %v", i+1, id.ClusterID, err)
		}
	}
	if succeeded != 1 {
		t.Errorf("%d inits succeeded, want 1", succeeded)
	}
}

// A node resolves a host name in its listen address, and advertises the resulting IP
// address.
func TestListenAtAName(t *testing.T) {
	cl := onLoopback(t)
	cl.adjust = func(_ int, o *Options) { o.Listen, o.GossipListen = "localhost:0", "localhost:0" }
	n := cl.add()
	a := n.Addresses()
	for port, c := range map[string]struct{ addr, host string }{"gRPC": {a.GRPC, "127.0.0.1"}, "gossip": {a.Gossip, "127.0.0.1"}, "RESP": {a.RESP, "127.0.0.1"}} {
		if host, _, _ := net.SplitHostPort(c.addr); host != c.host {
			t.Errorf("%s is advertised as %s, want %s", port, c.addr, c.host)
		}
	}
	if got := n.listeners.grpc.Addr().(*net.TCPAddr); !got.IP.IsLoopback() {
		t.Errorf("localhost opens %s", got)
	}
}

func TestChoiceOfTheAdvertisedHost(t *testing.T) {
	long := strings.Repeat("n", 250)
	for name, test := range map[string]struct {
		listen, advertise string
		// want is the advertised host, or a part of the error message.
		want string
	}{
		"address":                {"10.0.0.1:7000", "", "10.0.0.1"},
		"IPv4 in IPv6":           {"[::ffff:10.0.0.1]:7000", "", "10.0.0.1"},
		"name":                   {"localhost:7000", "", "127.0.0.1"},
		"advertised":             {"10.0.0.1:7000", "n1.example", "n1.example"},
		"advertised, everywhere": {":7000", long[:249], long[:249]},
		"too long":               {":7000", long, "--advertise"},
		"advertised with a port": {":7000", "n1.example:7000", "must not have a port"},
		"advertised in brackets": {":7000", "[::1]", "without brackets"},
		"advertised with blanks": {":7000", "n1 .example", "must be a host name"},
		"no brackets":            {"::1:7000", "", "in brackets"},
		"no such name":           {"a..b:7000", "", "a..b"},
		"no port":                {"10.0.0.1", "", "HOST:PORT"},
	} {
		o := Options{Name: "n", DataDir: "d", Listen: test.listen, GossipListen: test.listen, RespListen: test.listen, HTTPListen: test.listen, Advertise: test.advertise}
		err := o.Validate()
		var ports []Port
		if err == nil {
			ports, err = o.Ports(t.Context())
		}
		var hosts []string
		if err == nil {
			hosts, err = advertisedHosts(t.Context(), o, ports)
		}
		isWrongError := err != nil && !strings.Contains(err.Error(), test.want)
		isWrongHost := err == nil && hosts[0] != test.want
		if isWrongError || isWrongHost {
			t.Errorf("%s: %v (%v), want %s", name, hosts, err, test.want)
		}
	}
}

// A name that resolves to loopback is refused for the ports that other nodes need, and only
// for those.
func TestAHostThatOthersCannotReach(t *testing.T) {
	loopback := Port{Name: "gRPC", Listen: "self:7000", Opens: netip.MustParseAddrPort("127.0.1.1:7000")}
	reachable := Port{Name: "gRPC", Listen: "10.0.0.1:7000", Opens: netip.MustParseAddrPort("10.0.0.1:7000")}
	for i := range 4 {
		ports := []Port{reachable, reachable, reachable, reachable}
		ports[i] = loopback
		for _, test := range []struct {
			join   string
			refuse bool
		}{
			{join: "10.0.0.9:7001", refuse: i == grpcIndex || i == gossipIndex},
			{join: "127.0.0.1:7011", refuse: false},
		} {
			names, err := advertisedHosts(t.Context(), Options{Join: []string{test.join}}, ports)
			isWrongHost := err == nil && names[i] != "127.0.1.1"
			if (err != nil) != test.refuse || isWrongHost {
				t.Errorf("port %d, --join %s: %v, %v", i, test.join, names, err)
			}
		}
	}
}

// The certificate must name the host of --listen, or the address that the host resolves to.
func TestTLSNamesTheHostOfListen(t *testing.T) {
	ca := tlstest.NewCA(t, "ca")
	for _, certHost := range []string{"localhost", "127.0.0.1"} {
		files := tlstest.FilesIn(t.TempDir())
		files.Write(t, ca.Node(t, certHost), ca)
		cl := onLoopback(t)
		cl.adjust = func(_ int, o *Options) { o.TLS, o.Listen = tlsfiles.Paths(files), "localhost:0" }
		n := cl.add()
		if host, _, _ := net.SplitHostPort(n.Addresses().GRPC); host != certHost {
			t.Errorf("the certificate names %s, but the node advertises %s", certHost, host)
		}
	}
	files := tlstest.FilesIn(t.TempDir())
	files.Write(t, ca.Node(t, "n1.example"), ca)
	o := Options{Name: "n", DataDir: t.TempDir(), TLS: tlsfiles.Paths(files), Listen: "localhost:0", GossipListen: "127.0.0.1:0", RespListen: "127.0.0.1:0", HTTPListen: "127.0.0.1:0"}
	if n, err := Start(o); err == nil || !strings.Contains(err.Error(), "others reach this node at localhost") {
		if err == nil {
			n.Stop(t.Context())
		}
		t.Errorf("a certificate of another host: got %v, want an error that names the advertised host", err)
	}
}

// If --join names the gRPC port of a node, the joining node reports that mistake, and no
// second cluster is created.
func TestJoinWithTheWrongPort(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		first := cl.createClusterAs(1, cluster.Shape{Groups: 1})[0]
		cl.adjust = func(_ int, o *Options) { o.Join = []string{first.Addresses().GRPC} }
		n := cl.add()
		wait.For(t, "the joining node reports the wrong port", func() bool {
			return strings.Contains(strings.Join(n.WaitingFor(), "\n"), "gRPC port, but --join needs its gossip port, "+first.Addresses().Gossip) && strings.Contains(strings.Join(n.WaitingFor(), "\n"), "do not run init")
		})
		id, _ := first.ctrl.Identity()
		if err := n.Init(t.Context(), 16 /* shards */, 1 /* replicas */, 1 /* groups */); err == nil || !strings.Contains(err.Error(), id.ClusterID) {
			t.Errorf("init does not name cluster %s: %v", id.ClusterID, err)
		}
	})
}

// All nodes restart with new gRPC ports, and --join names no existing node. They find each
// other at the gossip addresses in their saved maps. A node that is still alone reports
// what is missing.
func TestRestartedNodesFindEachOtherThroughSavedMaps(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		for _, n := range cl.createCluster(3) {
			n.stop()
			cl.Nodes[n.index].Port += 100
		}
		cl.adjust = func(i int, o *Options) { o.GossipListen, o.Join = cl.Nodes[i].Host+":7001", []string{"10.9.9.9:1"} }
		first := cl.start(0)
		wait.For(t, "the first node reports that it finds no other", func() bool {
			return strings.Contains(strings.Join(first.WaitingFor(), "\n"), "restart this node with --join")
		})
		cl.Start(1)
		cl.Start(2)
		cl.Settle()
		if _, err := cl.Client(2).Put(t.Context(), "key", nil); err != nil {
			t.Error(err)
		}
	})
}
