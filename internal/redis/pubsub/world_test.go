package pubsub

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// world is a small cluster in which each node has a Hub.
type world struct {
	t        *testing.T
	shardMap atomic.Pointer[shardmap.Map]
	nodes    []*testNode
}

type testNode struct {
	*Hub
	t      *testing.T
	id     raft.NodeID
	addr   string
	server *grpc.Server
	// served is closed when the server has stopped.
	served chan struct{}
	conns  map[string]*grpc.ClientConn
	// mu guards conns.
	mu sync.Mutex
}

func newWorld(t *testing.T, nodes int) *world {
	w := &world{t: t}
	m := &shardmap.Map{ClusterID: "c", Revision: 1}
	for i := range nodes {
		n := &testNode{t: t, id: raft.NodeID(i + 1), conns: make(map[string]*grpc.ClientConn)}
		w.nodes = append(w.nodes, n)
		w.start(n, nil)
		m.Nodes = append(m.Nodes, shardmap.Node{ID: n.id, Addr: n.addr})
	}
	w.shardMap.Store(m)
	t.Cleanup(func() {
		for _, n := range w.nodes {
			n.stop()
			for _, c := range n.conns {
				c.Close()
			}
		}
	})
	return w
}

// start starts a node, at its previous address if it had one. The function register, if not nil, replaces
// Hub.Register, so that a test can serve other gRPC services.
func (w *world) start(n *testNode, register func(*grpc.Server)) {
	w.t.Helper()
	addr := n.addr
	if addr == "" {
		addr = loopback.AnyPort
	}
	listener := loopback.Listen(w.t, addr)
	n.addr = listener.Addr().String()
	n.Hub = New(Options{
		Identity: func() (string, raft.NodeID) { return "c", n.id },
		Map:      w.shardMap.Load,
		Dial:     n.dial,
	})
	n.server = grpc.NewServer()
	if register == nil {
		register = func(s *grpc.Server) { n.Register(s) }
	}
	register(n.server)
	served := make(chan struct{})
	n.served = served
	go func() {
		defer close(served)
		n.server.Serve(listener)
	}()
}

func (n *testNode) stop() {
	n.Close()
	n.server.Stop()
	<-n.served
}

func (n *testNode) dial(addr string) (grpc.ClientConnInterface, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if c := n.conns[addr]; c != nil {
		return c, nil
	}
	c, err := grpc.NewClient("passthrough:///"+addr, append(wire.DialOptions(), grpc.WithContextDialer(loopback.Dialer(n.t)), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	n.conns[addr] = c
	return c, err
}

// Subscribe adds a subscription and waits until it is in effect at all nodes, as a server does before it confirms it.
func (n *testNode) Subscribe(space Space, name string, subscriber Subscriber) {
	n.Hub.Subscribe(space, name, subscriber)
	n.Announce(nil)
}

// publish publishes a message and waits for the number of receivers.
func (n *testNode) publish(space Space, channel, payload string) int {
	got := make(chan int, 1)
	n.Publish(space, []byte(channel), []byte(payload), func(receivers int) { got <- receivers })
	return <-got
}

// mailbox is a subscriber that stores each message as "channel=payload", preceded by the matching pattern if any.
type mailbox struct {
	mu       sync.Mutex
	messages []string
}

func (b *mailbox) Deliver(m *Message) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.messages = append(b.messages, fmt.Sprintf("%s%s=%s", m.Pattern, m.Channel, m.Payload))
	return true
}

func (b *mailbox) take() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	got := b.messages
	b.messages = nil
	return got
}
