package gossip

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func start(t *testing.T, id string, adjust func(*Options)) *Gossip {
	t.Helper()
	options := Options{
		RandomID: id,
		Listen:   "127.0.0.1:0",
		Meta:     Meta{Boot: uint64(time.Now().UnixNano()), Addr: "127.0.0.1:1" + id, Zone: "z", Release: "1.0"},
	}
	if adjust != nil {
		adjust(&options)
	}
	g, err := Start(options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stopOnce(g) })
	return g
}

// stopOnce stops a Gossip that a test may have stopped already.
func stopOnce(g *Gossip) {
	if g.ctx.Err() == nil {
		g.Stop()
	}
}

func withSeeds(seeds ...*Gossip) func(*Options) {
	return func(o *Options) {
		for _, other := range seeds {
			o.Join = append(o.Join, other.Addr())
		}
	}
}

func TestNodesFindEachOther(t *testing.T) {
	t.Parallel()
	a := start(t, "1", nil)
	b := start(t, "2", withSeeds(a))
	c := start(t, "3", withSeeds(b))
	wait.For(t, "all see two others", func() bool {
		return len(a.Members()) == 2 && len(b.Members()) == 2 && len(c.Members()) == 2
	})
	if m := a.Members()[0]; m.Addr != "127.0.0.1:12" || m.Zone != "z" || m.Release != "1.0" {
		t.Errorf("node a has the member %+v, want the metadata of node b", m)
	}
}

// An address at which no node listens yet is tried until one does.
func TestJoinIsRetriedForEver(t *testing.T) {
	unusedAddr := porttest.ClosedAddr(t)
	a := start(t, "1", func(o *Options) { o.Join = []string{unusedAddr} })
	b := start(t, "2", func(o *Options) { o.Listen = unusedAddr })
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 && len(b.Members()) == 1 })
}

// A node that finds nobody at its join addresses reports that until it finds another node. Finding itself under
// another name does not count.
func TestLonely(t *testing.T) {
	t.Parallel()
	unusedAddr, ownAddr := porttest.ClosedAddr(t), porttest.ClosedAddr(t)
	_, port, _ := net.SplitHostPort(ownAddr)
	var logs syncBuffer
	a := start(t, "1", func(o *Options) {
		o.Listen, o.Join = ownAddr, []string{unusedAddr, "localhost:" + port}
		o.Logger = slog.New(slog.NewTextHandler(&logs, nil))
	})
	wait.For(t, "the node reports the unused address", func() bool { return slices.Equal(a.Lonely(), []string{unusedAddr}) })
	wait.For(t, "the node logs a warning", func() bool { return strings.Contains(logs.String(), "no node answers at the gossip addresses") })
	start(t, "2", func(o *Options) { o.Listen = unusedAddr })
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 && a.Lonely() == nil })
}

func TestAJoiningNodeNamesAWrongKey(t *testing.T) {
	t.Parallel()
	key, otherKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
	for want, keys := range map[string]struct{ seed, joiner []byte }{
		"this node has none":     {key, nil},
		"a different gossip key": {key, otherKey},
		"it has no gossip key":   {nil, key},
	} {
		seed := start(t, "1", func(o *Options) { o.Key = keys.seed })
		joiner := start(t, "2", func(o *Options) {
			withSeeds(seed)(o)
			o.Key = keys.joiner
		})
		wait.For(t, "the node reports this, with a remedy: "+want, func() bool {
			report := strings.Join(joiner.Lonely(), " ")
			return strings.Contains(report, want) && strings.Contains(report, "--gossip-key-file")
		})
	}
}

func TestUpdatedMetaSpreads(t *testing.T) {
	t.Parallel()
	a := start(t, "1", nil)
	b := start(t, "2", withSeeds(a))
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 })
	if err := b.UpdateMeta(Meta{Node: 7, ClusterID: "c", Addr: "127.0.0.1:12"}); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "a hears of node 7", func() bool {
		members := a.Members()
		return len(members) == 1 && members[0].Node == 7 && members[0].ClusterID == "c" && members[0].Boot != 0
	})
}

func TestAnotherClusterIsRefused(t *testing.T) {
	inCluster := func(cluster string, seeds ...*Gossip) func(*Options) {
		return func(options *Options) {
			withSeeds(seeds...)(options)
			options.Meta.ClusterID = cluster
		}
	}
	a := start(t, "1", inCluster("red"))
	unregistered := start(t, "2", inCluster("", a))
	wait.For(t, "a node without a cluster may join", func() bool { return len(a.Members()) == 1 && len(unregistered.Members()) == 1 })
	blue := start(t, "3", inCluster("blue", a))
	if _, err := blue.list.Join([]string{a.Addr()}); err == nil {
		t.Error("a member of blue joined red")
	}
	if n := len(blue.Members()); n != 0 {
		t.Errorf("blue sees %d members of red", n)
	}
	for _, m := range a.Members() {
		if m.ClusterID == "blue" {
			t.Errorf("red sees %+v", m)
		}
	}
}

// A node that comes back is found under its new address, and only there.
func TestNodeComesBackElsewhere(t *testing.T) {
	t.Parallel()
	a := start(t, "1", nil)
	asNode2At := func(addr string) func(*Options) {
		return func(o *Options) {
			withSeeds(a)(o)
			o.Meta.Node, o.Meta.Addr = 2, addr
		}
	}
	first := start(t, "2", asNode2At("127.0.0.1:1000"))
	wait.For(t, "it is found", func() bool { return len(a.Members()) == 1 })
	// Stop the node without leaving the cluster, as kill -9 would.
	first.stop()
	if err := first.list.Shutdown(); err != nil {
		t.Fatal(err)
	}
	first.running.Wait()
	second := start(t, "2", asNode2At("127.0.0.1:2000"))
	wait.For(t, "it is found elsewhere", func() bool {
		members := a.Members()
		return len(members) == 1 && members[0].Addr == "127.0.0.1:2000" && members[0].GossipAddr == second.Addr()
	})
}

// No node is declared dead while half of all packets are lost. A node that is cut off for seconds is declared dead,
// and returns when its packets arrive again.
func TestLossAndFalseSuspicion(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		network, ips := memnet.New(), []string{"127.0.0.1", "127.0.0.2", "127.0.0.3"}
		onHost := func(ip string, others ...*Gossip) func(*Options) {
			return func(o *Options) {
				withSeeds(others...)(o)
				o.Network, o.Listen = network.Host(ip), ip+":7001"
			}
		}
		setLossRate := func(fraction float64) {
			for _, from := range ips {
				for _, to := range ips {
					network.SetLossRate(from, to, fraction)
				}
			}
		}
		// Probes outlive their nodes, so let them end.
		t.Cleanup(func() { time.Sleep(time.Minute) })
		a := start(t, "1", onHost(ips[0]))
		b := start(t, "2", onHost(ips[1], a))
		c := start(t, "3", onHost(ips[2], a))
		allSee := func(n int, nodes ...*Gossip) func() bool {
			return func() bool {
				return !slices.ContainsFunc(nodes, func(g *Gossip) bool { return len(g.Members()) != n })
			}
		}
		wait.For(t, "all see two others", allSee(2, a, b, c))
		setLossRate(0.5)
		for range 30 {
			time.Sleep(100 * time.Millisecond)
			if !allSee(2, a, b, c)() {
				t.Fatal("a node was declared dead while only half of the packets were lost")
			}
		}
		setLossRate(0)
		for _, ip := range ips[:2] {
			network.Cut(ip, ips[2])
			network.Cut(ips[2], ip)
		}
		wait.For(t, "c is taken for dead", allSee(1, a, b))
		network.HealAll()
		wait.For(t, "all see two others again", allSee(2, a, b, c))
	})
}

// A process that uses another member's name does not displace that member, whatever its incarnation. The conflict
// is logged.
func TestAForgedNameDoesNotDisplaceAMember(t *testing.T) {
	t.Parallel()
	var logs syncBuffer
	a := start(t, "1", func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&logs, nil)) })
	b := start(t, "2", withSeeds(a))
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 })
	genuine := a.Members()[0]
	forged := start(t, "2", func(o *Options) { o.Meta.Boot, o.Meta.Addr = b.options.Meta.Boot, "127.0.0.1:1666" })
	for range 5 {
		// Each update raises the forger's incarnation.
		_ = forged.UpdateMeta(forged.options.Meta)
	}
	_, _ = forged.list.Join([]string{a.Addr()})
	wait.For(t, "the conflict is logged", func() bool { return strings.Contains(logs.String(), "two gossip members have the same name") })
	for range 20 {
		time.Sleep(50 * time.Millisecond)
		if m := a.Members(); len(m) != 1 || m[0].GossipAddr != genuine.GossipAddr {
			t.Fatalf("a sees %+v, want only %+v", m, genuine)
		}
	}
}

// syncBuffer is a buffer that is safe for concurrent use.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncBuffer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(b)
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

func TestHintsAndHighWater(t *testing.T) {
	hints := make(chan Hint, 16)
	revisions := make(chan uint64, 16)
	a := start(t, "1", nil)
	b := start(t, "2", func(o *Options) {
		withSeeds(a)(o)
		o.OnHint = func(h Hint) { hints <- h }
		o.OnHighWater = func(r uint64) { revisions <- r }
	})
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 && len(b.Members()) == 1 })
	want := Hint{Group: 3, Leader: 1, Term: 9}
	a.BroadcastHint(want)
	a.SetHighWater(41)
	// A lower revision is not broadcast.
	a.SetHighWater(40)
	var hasHint, hasRevision bool // A hint may arrive more than once.
	for !hasHint || !hasRevision {
		select {
		case h := <-hints:
			if h != want {
				t.Errorf("hint %+v, want %+v", h, want)
			}
			hasHint = true
		case r := <-revisions:
			if r != 41 {
				t.Errorf("revision %d, want 41", r)
			}
			hasRevision = true
		case <-time.After(wait.Deadline):
			t.Fatal("hint or revision did not arrive")
		}
	}
	if b.HighWater() != 41 {
		t.Errorf("high water %d, want 41", b.HighWater())
	}
}

func TestKey(t *testing.T) {
	withKey := func(key string, seeds ...*Gossip) func(*Options) {
		return func(options *Options) {
			withSeeds(seeds...)(options)
			options.Key = []byte(key)
		}
	}
	a := start(t, "1", withKey("0123456789abcdef"))
	friend := start(t, "2", withKey("0123456789abcdef", a))
	wait.For(t, "the same key meets", func() bool { return len(a.Members()) == 1 && len(friend.Members()) == 1 })
	for _, key := range []string{"fedcba9876543210", ""} {
		stranger := start(t, "3", withKey(key, a))
		if _, err := stranger.list.Join([]string{a.Addr()}); err == nil {
			t.Errorf("a node with the key %q has joined, want it refused", key)
		}
		if n := len(a.Members()); n != 1 {
			t.Errorf("a sees %d members, want its friend", n)
		}
	}
	if _, err := Start(Options{RandomID: "x", Listen: "127.0.0.1:0", Key: []byte("short")}); err == nil {
		t.Error("a key of 5 bytes was accepted")
	}
}

func TestNoiseIsIgnored(t *testing.T) {
	a := start(t, "1", nil)
	b := start(t, "2", withSeeds(a))
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 })
	conn, err := net.Dial("udp", a.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for size := 1; size <= 1024; size *= 2 {
		if _, err := conn.Write(bytes.Repeat([]byte{byte(size), 0xff, 8}, size)); err != nil {
			t.Fatal(err)
		}
	}
	a.SetHighWater(5)
	wait.For(t, "gossip goes on", func() bool { return b.HighWater() == 5 })
}

// A stream that announces gigabytes of data, or an impossible number of members, neither exhausts memory nor
// crashes the process.
func TestOversizeStreams(t *testing.T) {
	t.Parallel()
	a := start(t, "1", nil)
	b := start(t, "2", withSeeds(a))
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 })
	// mapEntry encodes an entry of a msgpack map.
	mapEntry := func(name string, n uint64) []byte {
		return binary.BigEndian.AppendUint64(append(append([]byte{0xa0 | byte(len(name))}, name...), 0xcf), n)
	}
	// These are memberlist's message types.
	const pushPull, user, compressed, encrypted = 6, 8, 9, 10
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for _, stream := range [][]byte{
		slices.Concat([]byte{pushPull, 0x82}, mapEntry("Nodes", 1<<40), mapEntry("UserStateLen", 0)),
		slices.Concat([]byte{pushPull, 0x82}, mapEntry("Nodes", 1<<63), mapEntry("UserStateLen", 0)),
		slices.Concat([]byte{pushPull, 0x82}, mapEntry("Nodes", 0), mapEntry("UserStateLen", 1<<34)),
		slices.Concat([]byte{user, 0x81}, mapEntry("UserMsgLen", 1<<34)),
		{compressed, 0xdf, 0xff, 0xff, 0xff, 0xff},
		{encrypted, 0xff, 0xff, 0xff, 0xff},
		{pushPull, 0xdd, 0xff, 0xff, 0xff, 0xff},
	} {
		conn, err := net.Dial("tcp", a.Addr())
		if err == nil {
			_, err = conn.Write(stream)
		}
		if err == nil {
			err = conn.(*net.TCPConn).CloseWrite()
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := conn.SetReadDeadline(time.Now().Add(wait.Deadline)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the stream %x was kept open", stream)
		}
		conn.Close()
	}
	runtime.ReadMemStats(&after)
	if allocatedBytes := after.TotalAlloc - before.TotalAlloc; allocatedBytes > 256<<20 {
		t.Errorf("%d MB were allocated for a few bytes", allocatedBytes>>20)
	}
	a.SetHighWater(5)
	wait.For(t, "gossip goes on", func() bool { return b.HighWater() == 5 })
}

func TestPortInUse(t *testing.T) {
	a := start(t, "1", nil)
	if _, err := Start(Options{RandomID: "2", Listen: a.Addr()}); err == nil || !strings.Contains(err.Error(), a.Addr()) {
		t.Errorf("Start at a port in use returned %v, want an error that names the address", err)
	}
}

func TestOnlyTheLatestBootOfEachMemberIsKept(t *testing.T) {
	member := func(node raft.NodeID, addr string, boot uint64) Member {
		return Member{Meta: Meta{Node: node, Addr: addr, Boot: boot}}
	}
	got := latestBoots([]Member{
		member(1, "a", 5), member(1, "b", 7), member(2, "c", 1), member(0, "d", 1), member(0, "d", 2), member(0, "e", 1), member(1, "c2", 6),
	})
	var text []string
	for _, m := range got {
		text = append(text, fmt.Sprintf("%d@%s/%d", m.Node, m.Addr, m.Boot))
	}
	if want := "1@b/7 2@c/1 0@d/2 0@e/1"; strings.Join(text, " ") != want {
		t.Errorf("got %v, want %s", text, want)
	}
}

func TestMetaHasTheEtcdAddressIfItFits(t *testing.T) {
	longText := strings.Repeat("x", limits.AddressBytesMax)
	for _, c := range []struct {
		// addr and etcd are the lengths of the two addresses.
		addr, etcd int
		fits       bool
	}{
		{addr: 10, etcd: 10, fits: true},
		{addr: 10, etcd: len(longText), fits: true},
		{addr: shortAddrBytesMax + 1, etcd: 100, fits: true},
		{addr: len(longText), etcd: len(longText), fits: false},
	} {
		m := Meta{Node: 7, Addr: longText[:c.addr], EtcdAddr: longText[:c.etcd]}
		b, err := m.encode("10.0.0.1:7000")
		if !c.fits {
			m.EtcdAddr = ""
		}
		if got, _ := decodeMeta(b); err != nil || got != m || len(b) > metaBytesMax {
			t.Errorf("%+v: got %+v (%v) from %d bytes", c, got, err, len(b))
		}
	}
}

func TestMetaHasTheMemory(t *testing.T) {
	for _, m := range []Meta{
		{Addr: "a:1", MemoryMiB: 512},
		{Addr: "a:1", EtcdAddr: "a:2", MemoryMiB: 1 << 20},
		{Addr: strings.Repeat("x", limits.AddressBytesMax), MemoryMiB: 512},
	} {
		b, err := m.encode("10.0.0.1:7000")
		if got, _ := decodeMeta(b); err != nil || got != m {
			t.Errorf("got %+v (%v), want %+v", got, err, m)
		}
	}
}

func TestMetaFitsAndRoundTrips(t *testing.T) {
	longText := strings.Repeat("x", 300)
	fullMeta := Meta{Boot: 1 << 60, Node: 1 << 61, ClusterID: longText[:clusterIDBytesMax], Addr: longText[:limits.AddressBytesMax], RespPort: 65535, HTTPPort: 1, Zone: longText, Release: longText}
	for _, addrBytes := range []int{0, 1, shortAddrBytesMax, shortAddrBytesMax + 1, limits.AddressBytesMax} {
		m := fullMeta
		m.Addr = longText[:addrBytes]
		b, err := m.encode("10.0.0.1:7000")
		if err != nil {
			t.Fatal(err)
		}
		if len(b) > metaBytesMax {
			t.Errorf("%d bytes, want at most %d", len(b), metaBytesMax)
		}
		m.Zone, m.Release = longText[:zoneBytesMax], longText[:releaseBytesMax]
		if got, err := decodeMeta(b); err != nil || got != m {
			t.Errorf("got %+v (%v), want %+v", got, err, m)
		}
		// If the real address does not fit, the fields up to Release have a usable address, and no node ID.
		if m.Addr = "10.0.0.1:7000"; addrBytes > shortAddrBytesMax {
			if head, err := decodeMeta(b[:metaFixedBytes+1+clusterIDBytesMax+1+len(m.Addr)+1+zoneBytesMax+1+releaseBytesMax]); err != nil || head.Node != 0 || head.Addr != m.Addr {
				t.Errorf("the fields up to Release are %+v (%v), want the fallback address and no node ID", head, err)
			}
		}
	}
	if _, err := (Meta{ClusterID: longText}).encode(""); err == nil {
		t.Error("an overlong cluster id was accepted")
	}
	if _, err := (Meta{Addr: longText}).encode(""); err == nil {
		t.Error("an overlong address was accepted")
	}
}

func FuzzDecode(f *testing.F) {
	for _, addr := range []string{"127.0.0.1:1", strings.Repeat("n", 200) + ":7000"} {
		b, err := Meta{Node: 1, ClusterID: "c", Addr: addr}.encode("127.0.0.1:1")
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add(encodeHint(Hint{1, 2, 3}))
	f.Add(encodeHighWater(4))
	f.Add(failure{1, 2, 3, "c"}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, err := decodeMeta(b); err == nil {
			if encoded, err := m.encode("127.0.0.1:1"); err != nil || len(encoded) > metaBytesMax {
				t.Errorf("%+v was decoded and does not encode: %v", m, err)
			}
		}
		decodeMessage(b)
		decodeFailure(b)
	})
}
