package transport

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/raft"
)

const hostA, hostB = "10.0.0.1", "10.0.0.2"

// startOnNetwork starts two nodes, at hostA and hostB, and waits until they are up.
func startOnNetwork(t *testing.T, network *memnet.Network, adjust func(*Options)) (a, b *testNode) {
	start := func(id raft.NodeID, ip string) *testNode {
		host := network.Host(ip)
		dial := func(ctx context.Context, addr string) (net.Conn, error) { return host.DialContext(ctx, "tcp", addr) }
		options := Options{Dial: dial, Logger: slog.New(slog.DiscardHandler)}
		adjust(&options)
		tr, err := New(options)
		if err != nil {
			t.Fatal(err)
		}
		n := &testNode{Transport: tr, recorder: newRecorder(), id: id, addr: ip + ":7000"}
		n.server = grpc.NewServer(ServerOptions()...)
		n.serveDone = make(chan struct{})
		l, err := host.Listen(t.Context(), "tcp", n.addr)
		if err != nil {
			t.Fatal(err)
		}
		tr.Register(n.server)
		if err := tr.Start(Identity{ClusterID: testCluster, Self: id, Boot: 1}, n.recorder); err != nil {
			t.Fatal(err)
		}
		go func() {
			defer close(n.serveDone)
			n.server.Serve(tr.Listener(l))
		}()
		t.Cleanup(n.stop)
		return n
	}
	a, b = start(1, hostA), start(2, hostB)
	introduce(t, a, b)
	awaitUp(t, a, b)
	return a, b
}

// onSlowLink runs a test with two nodes. The first can send only 20 kB per second.
func onSlowLink(t *testing.T, test func(t *testing.T, network *memnet.Network, a, b *testNode)) {
	bubble.Test(t, func(t *testing.T) {
		network := memnet.New()
		network.SetRateLimit(hostA, hostB, 20_000)
		a, b := startOnNetwork(t, network, func(*Options) {})
		test(t, network, a, b)
	})
}

func TestAMessageMayTakeLongerThanAllTimeouts(t *testing.T) {
	onSlowLink(t, func(t *testing.T, _ *memnet.Network, a, b *testNode) {
		a.Send(2, []raft.Message{largeMessage(1, 800_000 /* bytes */)})
		time.Sleep(45 * time.Second)
		if b.messageCount(1) != 1 || a.eventLine() != "up 2/1" || b.eventLine() != "up 1/1" {
			t.Errorf("%d messages have arrived; events: %q and %q; want one message, and no node down", b.messageCount(1), a.eventLine(), b.eventLine())
		}
	})
}

// Each chunk takes 25 s. After four minutes, the link fails for longer than the keepalive timeout and SnapshotGrace.
// The snapshot must resume.
func TestASlowSnapshotOutlastsAnOutage(t *testing.T) {
	onSlowLink(t, func(t *testing.T, network *memnet.Network, a, b *testNode) {
		a.SetPartners(nil) // Pings would only slow the test down.
		b.SetPartners(nil)
		results := b.acceptSnapshots()
		next, want := chunkSource(12 /* count */, 500_000 /* size */)
		time.AfterFunc(4*time.Minute, func() {
			network.Cut(hostA, hostB)
			network.Cut(hostB, hostA)
			time.AfterFunc(33*time.Second, network.HealAll)
		})
		if err := a.SendSnapshot(t.Context(), 2, testHeader(), next); err != nil {
			t.Fatal(err)
		}
		if got := await(t, results); !bytes.Equal(got.data, want) || b.Stats().SnapshotsResumed != 1 {
			t.Errorf("%d of %d bytes have arrived, after %d resumptions; want all bytes after one", len(got.data), len(want), b.Stats().SnapshotsResumed)
		}
	})
}
