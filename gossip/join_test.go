package gossip

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/network/hosts"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// A host name is resolved before the port is opened, and the port is opened only at that address.
func TestListensAtTheConfiguredAddress(t *testing.T) {
	for _, listen := range []string{"localhost:0", "127.0.0.1:0", "[::ffff:127.0.0.1]:0"} {
		g := start(t, "1", func(o *Options) { o.Listen = listen })
		host, port, _ := net.SplitHostPort(g.Addr())
		if host != "127.0.0.1" {
			t.Errorf("listening at %s advertises %s, want 127.0.0.1", listen, g.Addr())
		}
		// This fails if the port is open at all addresses.
		for _, network := range []string{"tcp", "udp"} {
			if err := openAndClose(network, "127.0.0.2:"+port); err != nil {
				t.Errorf("%s is open beyond 127.0.0.1: %v", listen, err)
			}
		}
	}
	for _, listen := range []string{"a..b:0", "[fe80::1%lo]:0", "127.0.0.1", "127.0.0.1:x"} {
		if g, err := Start(Options{RandomID: "x", Listen: listen}); err == nil {
			g.Stop()
			t.Errorf("the invalid address %s was accepted, and opened %s", listen, g.Addr())
		}
	}
}

func openAndClose(network, addr string) error {
	if network == "udp" {
		conn, err := net.ListenPacket(network, addr)
		if err == nil {
			conn.Close()
		}
		return err
	}
	listener, err := net.Listen(network, addr)
	if err == nil {
		listener.Close()
	}
	return err
}

// A node advertises the IP address to which Options.Advertise resolves. It advertises the address at which it listens
// if the name is invalid, or if the name resolves to loopback and the port is open to other machines.
func TestAdvertisedName(t *testing.T) {
	// Nothing listens at this address or connects to it.
	const public = "192.0.2.1"
	for _, test := range []struct{ advertise, wantOnLoopback, wantOnPublic string }{
		{"127.0.0.3", "127.0.0.3", "127.0.0.3"},
		{"localhost", "127.0.0.1", public},
		{"a..b", "127.0.0.1", public},
	} {
		g := start(t, "1", func(o *Options) { o.Advertise = test.advertise })
		if host, _, _ := net.SplitHostPort(g.Addr()); host != test.wantOnLoopback {
			t.Errorf("--advertise %s: others are told %s, want %s", test.advertise, host, test.wantOnLoopback)
		}
		if got := g.advertisedIP(netip.MustParseAddr(public)).String(); got != test.wantOnPublic {
			t.Errorf("--advertise %s with a port at %s: others are told %s, want %s", test.advertise, public, got, test.wantOnPublic)
		}
		// If the port is open at all addresses, an IP address is advertised as it was given.
		if !hosts.IsName(test.advertise) {
			if got := g.advertisedIP(netip.IPv4Unspecified()).String(); got != test.advertise {
				t.Errorf("--advertise %s with a port on all interfaces advertises %s, want the given address", test.advertise, got)
			}
		}
	}
}

// Dead addresses do not keep a node from finding a live one, whether that was given or remembered.
func TestOneLivingAddressIsEnough(t *testing.T) {
	t.Parallel()
	// This listener accepts connections and never responds.
	silentListener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silentListener.Close()
	deadAddrs := []string{porttest.ClosedAddr(t), "a..b:7001", silentListener.Addr().String()}
	a := start(t, "1", nil)
	_, port, _ := net.SplitHostPort(a.Addr())
	withSeed := start(t, "2", func(o *Options) { o.Join = append(slices.Clone(deadAddrs), "localhost:"+port) })
	wait.For(t, "it is found among the addresses given", func() bool { return len(withSeed.Members()) == 1 })
	withRemembered := start(t, "3", func(o *Options) {
		o.Join = deadAddrs
		o.Remembered = func() []string { return append(slices.Repeat(deadAddrs[:1], 5), a.Addr()) }
	})
	wait.For(t, "it is found among those remembered", func() bool { return len(withRemembered.Members()) == 2 })
}

// One name may resolve to all nodes, as the name of a service does. All nodes meet, although each finds itself
// first, and later nodes are found too.
func TestOneJoinNameMayResolveToAllNodes(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var serviceAddrs []netip.AddrPort
	joinThroughService := func(o *Options) {
		o.Join = []string{"service:7001"}
		o.lookup = func(context.Context, string) ([]netip.AddrPort, error) {
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(serviceAddrs), nil
		}
	}
	var nodes []*Gossip
	for i := range 4 {
		g := start(t, fmt.Sprint(i), joinThroughService)
		nodes = append(nodes, g)
		// After every second node, make the name resolve to the two newest nodes too.
		if i == 1 || i == 3 {
			mu.Lock()
			serviceAddrs = append(serviceAddrs, netip.MustParseAddrPort(nodes[i].Addr()), netip.MustParseAddrPort(nodes[i-1].Addr()))
			mu.Unlock()
			nodes[i].Meet(t.Context())
		}
	}
	wait.For(t, "all have met", func() bool {
		return !slices.ContainsFunc(nodes, func(g *Gossip) bool { return len(g.Members()) != len(nodes)-1 })
	})
}

// Meet returns when it has tried each address. The nodes that responded are then members.
func TestMeet(t *testing.T) {
	deadAddr := porttest.ClosedAddr(t)
	a := start(t, "1", nil)
	b := start(t, "2", func(o *Options) { o.Join = []string{a.Addr(), deadAddr} })
	if silent := b.Meet(t.Context()); !slices.Equal(silent, []string{deadAddr}) || len(b.Members()) != 1 {
		t.Errorf("Meet returned %v and the members are %v, want the dead address and one member", silent, b.Members())
	}
}

func TestNamesThatAreLong(t *testing.T) {
	longAddr := strings.Repeat("n", 63) + "." + strings.Repeat("s", 63) + ".namespace.svc.cluster.local:7000"
	a := start(t, "1", func(o *Options) { o.Meta.Node, o.Meta.Addr = 1, longAddr })
	b := start(t, "2", withSeeds(a))
	wait.For(t, "the long name has arrived", func() bool {
		members := b.Members()
		return len(members) == 1 && members[0].Addr == longAddr && members[0].Node == 1
	})
}

// Any amount of noise at the port is logged as one line. A node with another key gets its own line, even amid
// noise.
func TestStrangersAreSummedUp(t *testing.T) {
	t.Parallel()
	var logs syncBuffer
	key := []byte("0123456789abcdef")
	a := start(t, "1", func(o *Options) {
		o.Key = key
		o.Logger = slog.New(slog.NewTextHandler(&logs, nil))
	})
	for _, noise := range []string{"GET / HTTP/1.0\r\n\r\n", "\x16\x03\x01", "\n\n\n\n\n\n", "x"} {
		for range 10 {
			conn, err := net.Dial("tcp", a.Addr())
			if err != nil {
				t.Fatal(err)
			}
			io.WriteString(conn, noise)
			conn.(*net.TCPConn).CloseWrite()
			conn.SetReadDeadline(time.Now().Add(wait.Deadline))
			io.Copy(io.Discard, conn)
			conn.Close()
		}
	}
	if lines := strings.Count(logs.String(), "\n"); lines != 1 {
		t.Errorf("40 strangers made %d lines, want 1:\n%s", lines, logs.String())
	}
	otherKeyNode := start(t, "2", func(o *Options) { withSeeds(a)(o); o.Key = []byte("fedcba9876543210") })
	wait.For(t, "the other key is logged", func() bool { return strings.Contains(logs.String(), "--gossip-key-file") })
	for range 3 {
		otherKeyNode.Meet(t.Context())
	}
	if lines := strings.Count(logs.String(), "\n"); lines != 2 {
		t.Errorf("%d lines, want 2:\n%s", lines, logs.String())
	}
}

// In each logInterval, there is one line about invalid packets, with the number of those that were not logged, and one
// warning about the key of the expected host.
func TestInvalidPacketsAreLoggedOncePerInterval(t *testing.T) {
	var logs syncBuffer
	now := time.Unix(1e9, 0)
	w := &logWriter{logger: slog.New(slog.NewTextHandler(&logs, nil)), now: func() time.Time { return now },
		isExpectedHost: func(host string) bool { return host == "10.0.0.1" }, keyWarnedAt: make(map[string]time.Time)}
	for range 2 {
		for range 100 {
			for _, line := range []string{
				"[ERR] memberlist: Received invalid msgType (71) from=10.0.0.9:5\n",
				"[ERR] memberlist: Decrypt packet failed: no installed keys could decrypt the message from=10.0.0.9:5\n",
				"[ERR] memberlist: Decrypt packet failed: no installed keys could decrypt the message from=10.0.0.1:5\n",
				"[DEBUG] memberlist: Stream connection from=10.0.0.9:5\n",
			} {
				io.WriteString(w, line)
			}
		}
		now = now.Add(logInterval)
	}
	text := logs.String()
	if lines := strings.Count(text, "\n"); lines != 4 || !strings.Contains(text, "not_logged_before=199") || strings.Count(text, "--gossip-key-file") != 2 {
		t.Errorf("%d lines, want 4:\n%s", lines, text)
	}
}
