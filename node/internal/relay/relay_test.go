package relay

import (
	"bytes"
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// world is a cluster whose nodes have a relay and a health service.
type world struct {
	*testing.T
	shardMap *shardmap.Map
	nodes    []*testNode

	mu  sync.Mutex // guards cut
	cut map[[2]raft.NodeID]bool
}

type testNode struct {
	*Relay
	id raft.NodeID
	// connectCalls counts the calls of Relay.Connect, both accepted and refused.
	connectCalls atomic.Int64
}

// pings is a fake failure detector that always knows which links are cut.
type pings struct {
	w    *world
	self raft.NodeID
}

func (p pings) Alive(to raft.NodeID) bool  { return !p.Silent(to) }
func (p pings) Silent(to raft.NodeID) bool { return p.w.isCut(p.self, to) }
func (p pings) Ask(raft.NodeID)            {}
func (p pings) Lateness() time.Duration    { return 0 }

// newWorld starts a cluster. Node IDs begin at 1, so the node with ID i is w.nodes[i-1]. The nodes in refusing
// lack the relay service.
func newWorld(t *testing.T, nodes int, refusing ...raft.NodeID) *world {
	w := &world{T: t, shardMap: &shardmap.Map{ClusterID: "c"}, cut: make(map[[2]raft.NodeID]bool)}
	var listeners []net.Listener
	for i := range nodes {
		l := loopback.Listen(t, loopback.AnyPort)
		listeners = append(listeners, l)
		w.shardMap.Nodes = append(w.shardMap.Nodes, shardmap.Node{ID: raft.NodeID(i + 1), Addr: l.Addr().String()})
	}
	for i, l := range listeners {
		n := &testNode{id: raft.NodeID(i + 1)}
		n.Relay = New(Options{
			Identity: func() (string, raft.NodeID) { return "c", n.id },
			Map:      func() *shardmap.Map { return w.shardMap },
			Pings:    pings{w, n.id},
			Dial:     func(ctx context.Context, addr string) (net.Conn, error) { return w.dial(ctx, n.id, addr) },
			Conn: func(addr string) (grpc.ClientConnInterface, error) {
				return w.conn(addr, func(ctx context.Context, addr string) (net.Conn, error) { return w.dial(ctx, n.id, addr) }), nil
			},
			RelayedMax: 2,
		})
		count := grpc.StreamInterceptor(func(s any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			n.connectCalls.Add(1)
			return handle(s, stream)
		})
		server := grpc.NewServer(append(wire.ServerOptions(), count)...)
		healthv1.RegisterHealthServer(server, health.NewServer())
		if !slices.Contains(refusing, n.id) {
			n.Register(server)
		}
		go server.Serve(l)
		t.Cleanup(server.Stop)
		t.Cleanup(n.Close)
		w.nodes = append(w.nodes, n)
	}
	return w
}

func (w *world) isCut(a, b raft.NodeID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cut[[2]raft.NodeID{min(a, b), max(a, b)}]
}

func (w *world) setCut(a, b raft.NodeID, cut bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut[[2]raft.NodeID{min(a, b), max(a, b)}] = cut
}

// dial gets no response over a link that is cut.
func (w *world) dial(ctx context.Context, from raft.NodeID, addr string) (net.Conn, error) {
	for _, n := range w.shardMap.Nodes {
		if n.Addr == addr && w.isCut(from, n.ID) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
	}
	return loopback.Dialer(w.T)(ctx, addr)
}

func (w *world) conn(addr string, dial func(context.Context, string) (net.Conn, error)) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///"+addr, append(wire.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(dial))...)
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { conn.Close() })
	return conn
}

// connectTo returns a connection from the first node to another node, and its route.
func (w *world) connectTo(to raft.NodeID, resends bool) (*grpc.ClientConn, *Route) {
	route := w.nodes[0].NewRoute(resends)
	return w.conn(w.shardMap.Nodes[to-1].Addr, route.Dial), route
}

func (w *world) callHealth(conn *grpc.ClientConn) error {
	ctx, cancel := context.WithTimeout(w.Context(), 10*time.Second)
	defer cancel()
	_, err := healthv1.NewHealthClient(conn).Check(ctx, new(healthv1.HealthCheckRequest))
	return err
}

// A call reaches its target directly if possible. Otherwise it goes through any third node
// that has the relay service and reaches the target.
func TestAThirdNodeConnects(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 5 /* nodes */, 2 /* the node that refuses to relay */)
		conn, route := w.connectTo(5, true /* resends */)
		if err := w.callHealth(conn); err != nil || route.IsRelayed() {
			t.Fatalf("without a cut link, a call returns %v and relayed is %t; want a direct call that succeeds", err, route.IsRelayed())
		}
		w.setCut(1, 5, true)
		// Node 2 refuses, and node 3 loses its link too, so only node 4 can relay.
		w.setCut(3, 5, true)
		w.nodes[0].PeerDown(5)
		time.Sleep(idleProbeDelay / 2)
		if err := w.callHealth(conn); err != nil || route.IsRelayed() {
			t.Fatalf("an idle connection was closed at the first suspicion: %v", err)
		}
		for range 5 {
			w.nodes[0].PeerDown(5)
			time.Sleep(2 * idleProbeDelay)
			wait.For(t, "the broken connection is noticed", func() bool { return w.callHealth(conn) == nil && route.IsRelayed() })
		}
		if !w.nodes[0].HasRelayedConn(5) || w.nodes[0].HasRelayedConn(4) {
			t.Errorf("a relayed connection to node 5 exists: %t, and to node 4: %t; want only the first", w.nodes[0].HasRelayedConn(5), w.nodes[0].HasRelayedConn(4))
		}
		w.setCut(4, 5, true)
		w.nodes[3].PeerDown(5)
		wait.For(t, "no node relays to node 5 any more", func() bool { return !w.nodes[0].HasRelayedConn(5) })
	})
}

// Calls that wait for a response survive the return to a direct connection. If the
// connection's owner resends its calls, they are ended early.
func TestTheDirectWayIsTakenAgain(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		w.setCut(1, 3, true)
		var watches []healthv1.Health_WatchClient
		var conns []*grpc.ClientConn
		var routes []*Route
		for _, resends := range []bool{true, false} {
			conn, route := w.connectTo(3, resends)
			watch, err := healthv1.NewHealthClient(conn).Watch(t.Context(), new(healthv1.HealthCheckRequest))
			if err == nil {
				_, err = watch.Recv()
			}
			if err != nil || !route.IsRelayed() {
				t.Fatalf("resends %t: a watch returns %v and relayed is %t; want a relayed watch", resends, err, route.IsRelayed())
			}
			watches = append(watches, watch)
			conns = append(conns, conn)
			routes = append(routes, route)
		}
		healedAt := time.Now()
		w.setCut(1, 3, false)
		if _, err := watches[0].Recv(); err == nil || time.Since(healedAt) < directTime-quietTime {
			t.Errorf("the connection of an owner that resends ended with %v after %v, want an error after directTime", err, time.Since(healedAt))
		}
		if err := w.callHealth(conns[1]); err != nil || !routes[1].IsRelayed() {
			t.Errorf("a call of the owner that does not resend returns %v and relayed is %t; want it still relayed", err, routes[1].IsRelayed())
		}
		if _, err := watches[1].Recv(); err == nil || time.Since(healedAt) < finishTime-quietTime {
			t.Errorf("the connection of the owner that does not resend ended with %v after %v, want an error after finishTime", err, time.Since(healedAt))
		}
		for i, conn := range conns {
			if err := w.callHealth(conn); err != nil || routes[i].IsRelayed() {
				t.Errorf("connection %d: a call returns %v and relayed is %t; want a direct call that succeeds", i, err, routes[i].IsRelayed())
			}
		}
	})
}

// A node relays only to members that it reaches, and only a limited number of connections.
func TestRelayRefusesUnreachableMembersAndExcessConnections(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 4)
		w.shardMap.Nodes = append(w.shardMap.Nodes, shardmap.Node{ID: 9, Addr: w.shardMap.Nodes[3].Addr, State: shardmap.NodeRemoved})
		w.setCut(2, 4, true)
		client := flotillav1.NewRelayClient(w.conn(w.shardMap.Nodes[1].Addr, func(ctx context.Context, addr string) (net.Conn, error) { return w.dial(ctx, 1, addr) }))
		ask := func(cluster string, from, to, node uint64) error {
			s, err := client.Connect(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			s.Send(&flotillav1.RelayPiece{Node: node, Envelope: &flotillav1.Envelope{ClusterId: cluster, FromNode: from, ToNode: to}})
			_, err = s.Recv()
			return err
		}
		for _, x := range []struct {
			name           string
			cluster        string
			from, to, node uint64 // These are the IDs of the caller, the relay and the target.
			want           codes.Code
		}{
			{"another cluster", "d", 1, 2, 3, codes.FailedPrecondition},
			{"no cluster", "", 1, 2, 3, codes.FailedPrecondition},
			{"meant for another node", "c", 1, 3, 3, codes.FailedPrecondition},
			{"from nobody", "c", 0, 2, 3, codes.FailedPrecondition},
			{"from a removed node", "c", 9, 2, 3, codes.FailedPrecondition},
			{"to the node itself", "c", 1, 2, 2, codes.FailedPrecondition},
			{"to the caller", "c", 1, 2, 1, codes.FailedPrecondition},
			{"to a removed node", "c", 1, 2, 9, codes.FailedPrecondition},
			{"to an unknown node", "c", 1, 2, 77, codes.FailedPrecondition},
			{"to a node out of reach", "c", 1, 2, 4, codes.Unavailable},
			{"the first", "c", 1, 2, 3, codes.OK},
			{"the second", "c", 1, 2, 3, codes.OK},
			{"one too many", "c", 1, 2, 3, codes.ResourceExhausted},
		} {
			if err := ask(x.cluster, x.from, x.to, x.node); status.Code(err) != x.want {
				t.Errorf("%s: %v, want %v", x.name, err, x.want)
			}
		}
	})
}

// If no node reaches the target, dialing fails as it would without relays, and costs few
// calls.
func TestADeadNode(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 4)
		for id := raft.NodeID(1); id < 4; id++ {
			w.setCut(id, 4, true)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if conn, err := w.nodes[0].NewRoute(true /* ownerResends */).Dial(ctx, w.shardMap.Nodes[3].Addr); err == nil {
			t.Errorf("connected to a dead node over %v, want an error", conn.RemoteAddr())
		}
		for _, n := range w.nodes[1:3] {
			if calls := n.connectCalls.Load(); calls != 1 {
				t.Errorf("node %d was asked %d times, want once", n.id, calls)
			}
		}
	})
}

// A watch reaches a silent node through a third node. If no node reaches it, dialing fails
// soon, so that the watch can try another node.
func TestAWatchSoonGivesUpADeadNode(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		addr := w.shardMap.Nodes[2].Addr
		w.setCut(1, 3, true)
		if err := w.callHealth(w.conn(addr, w.nodes[0].NewWatchRoute().Dial)); err != nil {
			t.Errorf("over a third node: %v", err)
		}
		w.setCut(2, 3, true)
		began := time.Now()
		_, err := w.nodes[0].NewWatchRoute().Dial(t.Context(), addr)
		if took, limit := time.Since(began), 250*time.Millisecond; err == nil || took > limit {
			t.Errorf("dialing returned %v after %v, want an error within %v", err, took, limit)
		}
	})
}

// forgetfulPings stops reporting nodes as silent after some time. The real failure detector
// does so for nodes that it pings only on request.
type forgetfulPings struct {
	pings
	forgetAt time.Time
}

func (p forgetfulPings) Silent(to raft.NodeID) bool {
	return time.Now().Before(p.forgetAt) && p.pings.Silent(to)
}

// In a large cluster most nodes do not ping each other. So relays need a while to notice
// that a node is lost, and meanwhile the dialing node may forget the loss. A watch still
// gives up soon. Its later attempts find the only relay that reaches the node.
func TestAWatchAsksFewThirdNodes(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const lostNode, noticeDelay = 12, 650 * time.Millisecond
		w := newWorld(t, lostNode)
		addr := w.shardMap.Nodes[lostNode-1].Addr
		w.setCut(1, lostNode, true)
		w.nodes[0].options.Pings = forgetfulPings{pings{w, 1}, time.Now().Add(noticeDelay / 2)}
		// workingRelay is the only node that reaches the lost one.
		var workingRelay atomic.Uint64
		for _, n := range w.nodes[1 : lostNode-1] {
			n.options.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if workingRelay.Load() == uint64(n.id) {
					return w.dial(ctx, n.id, addr)
				}
				time.Sleep(noticeDelay)
				return nil, errSilent
			}
		}
		route, began := w.nodes[0].NewWatchRoute(), time.Now()
		_, err := route.Dial(t.Context(), addr)
		if took, limit := time.Since(began), time.Second; err == nil || took > limit {
			t.Errorf("dialing returned %v after %v, want an error within %v", err, took, limit)
		}

		w.nodes[0].options.Pings = pings{w, 1}
		workingRelay.Store(7)
		for range 200 {
			if conn, err := route.Dial(t.Context(), addr); err == nil {
				conn.Close()
				return
			}
		}
		t.Error("no attempt asked the node that reaches it")
	})
}

// A node that has just come back still counts as silent. A watch reaches it anyway, even
// without a relay.
func TestAWatchReachesANodeThatIsBack(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		w.setCut(1, 2, true)
		w.nodes[0].options.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			// Simulate the link's round trip.
			time.Sleep(100 * time.Millisecond)
			return loopback.Dialer(t)(ctx, addr)
		}
		if err := w.callHealth(w.conn(w.shardMap.Nodes[1].Addr, w.nodes[0].NewWatchRoute().Dial)); err != nil {
			t.Error(err)
		}
	})
}

// memStream is one end of a stream in memory.
type memStream struct {
	ctx     context.Context
	in, out chan *flotillav1.RelayPiece
	// unreadOut counts the bytes that this end has sent and the other end has not read. unreadIn counts the bytes that the
	// other end has sent and this end has not read.
	unreadOut *atomic.Int64
	unreadIn  *atomic.Int64
	// unreadMax is the highest value of unreadOut. It is atomic because a Send can outlast pipe.run.
	unreadMax atomic.Int64
}

func (s *memStream) Send(m *flotillav1.RelayPiece) error {
	s.unreadMax.Store(max(s.unreadMax.Load(), s.unreadOut.Add(int64(len(m.Data)))))
	select {
	case s.out <- &flotillav1.RelayPiece{Data: bytes.Clone(m.Data), Taken: m.Taken}:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s *memStream) Recv() (*flotillav1.RelayPiece, error) {
	select {
	case m := <-s.in:
		s.unreadIn.Add(-int64(len(m.Data)))
		return m, nil
	case <-s.ctx.Done():
		return nil, s.ctx.Err()
	}
}

// All bytes arrive in order in both directions, and a side that does not read costs a limited amount of memory.
func TestBytesInFlightAreLimited(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	leftToRight, rightToLeft := make(chan *flotillav1.RelayPiece, 4096), make(chan *flotillav1.RelayPiece, 4096)
	var unreadByRight, unreadByLeft atomic.Int64
	left, right := &memStream{ctx: ctx, in: rightToLeft, out: leftToRight, unreadOut: &unreadByRight, unreadIn: &unreadByLeft}, &memStream{ctx: ctx, in: leftToRight, out: rightToLeft, unreadOut: &unreadByLeft, unreadIn: &unreadByRight}
	near, nearEnd := net.Pipe()
	far, farEnd := net.Pipe()
	var running sync.WaitGroup
	running.Go(func() { newPipe(left, nearEnd).run(ctx) })
	running.Go(func() { newPipe(right, farEnd).run(ctx) })

	sent := bytes.Repeat([]byte("0123456789abcdef!"), 1<<20)
	for _, direction := range [][2]net.Conn{{near, far}, {far, near}} {
		direction[0].SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
		n, err := direction[0].Write(sent)
		if err == nil || n > windowBytes+3*pieceBytes {
			t.Errorf("nobody reads, but %d bytes were taken: %v", n, err)
		}
		direction[0].SetWriteDeadline(time.Time{})
		running.Go(func() { direction[0].Write(sent[n:]) })
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(direction[1], got); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("what arrives is different: %v", err)
		}
	}
	cancel()
	running.Wait()
	if unreadMax := max(left.unreadMax.Load(), right.unreadMax.Load()); unreadMax > windowBytes+pieceBytes {
		t.Errorf("%d bytes were in flight, at most %d are allowed", unreadMax, windowBytes)
	}
}

// askedPings knows nothing of a node until it is asked, as in a large cluster.
type askedPings struct {
	pings
	responds bool
	isAsked  *atomic.Bool
}

func (p askedPings) Alive(raft.NodeID) bool  { return p.isAsked.Load() && p.responds }
func (p askedPings) Silent(raft.NodeID) bool { return p.isAsked.Load() && !p.responds }
func (p askedPings) Ask(raft.NodeID)         { p.isAsked.Store(true) }

// If a node does not respond to pings although its address accepts connections, another node has taken the address.
func TestARelayPingsItsTargetFirst(t *testing.T) {
	for _, responds := range []bool{true, false} {
		loopback.Virtual(t, func(t *testing.T) {
			w := newWorld(t, 3)
			w.nodes[1].options.Pings = askedPings{pings{w, 2}, responds, new(atomic.Bool)}
			w.setCut(1, 3, true)
			conn, _ := w.connectTo(3, true /* resends */)
			err := w.callHealth(conn)
			if isRelayed := w.nodes[0].HasRelayedConn(3); isRelayed != responds || (err == nil) != responds {
				t.Errorf("the target responds to pings: %t, but a call returns %v, and relayed is %t", responds, err, isRelayed)
			}
		})
	}
}
