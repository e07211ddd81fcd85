package relay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/flow/sockets"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// DefaultRelayedMax is the default of Options.RelayedMax.
const DefaultRelayedMax = 128

// Pings reports which nodes respond directly. *transport.Transport implements it. No method may block.
type Pings interface {
	// Alive and Silent report whether a node is known to respond, or known not to.
	Alive(raft.NodeID) bool
	Silent(raft.NodeID) bool
	// Ask pings a node for a while, so that either Alive or Silent soon returns true.
	Ask(raft.NodeID)
	// Lateness returns how much longer than usual responses may take.
	Lateness() time.Duration
}

// Options configures a Relay. All fields except RelayedMax and Logger are required.
type Options struct {
	// Identity returns the cluster and this node; the node is 0 before it has joined a cluster.
	Identity func() (cluster string, self raft.NodeID)
	// Map returns the shard map, or nil if the node has none yet.
	Map   func() *shardmap.Map
	Pings Pings
	// Dial connects to an address directly.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Conn returns a direct gRPC connection, made with Dial, for calls to a relaying node.
	Conn func(addr string) (grpc.ClientConnInterface, error)

	// RelayedMax limits the connections that this node relays for others. 0 means the constant DefaultRelayedMax.
	RelayedMax int
	Logger     *slog.Logger
}

// Relay connects this node with others through third nodes, and other nodes through this one.
type Relay struct {
	flotillav1.UnimplementedRelayServer
	options Options
	// relaySlots is a semaphore for the connections that this node relays for others.
	relaySlots chan struct{}

	// ctx is cancelled by Close.
	ctx    context.Context
	cancel context.CancelFunc
	// running counts the relayed connections that Close waits for.
	running sync.WaitGroup

	// mu guards the fields below.
	mu     sync.Mutex
	closed bool
	// lastRelay maps each target node to the node that last relayed a connection to it.
	lastRelay map[raft.NodeID]raft.NodeID
	// direct is the set of open direct connections, including those dialed for others.
	direct map[*directConn]struct{}
	// relayed counts this node's relayed connections by target node.
	relayed map[raft.NodeID]int
}

// New returns a Relay.
func New(options Options) *Relay {
	options.RelayedMax = cmp.Or(options.RelayedMax, DefaultRelayedMax)
	options.Logger = cmp.Or(options.Logger, slog.New(slog.DiscardHandler))
	r := &Relay{
		options:    options,
		relaySlots: make(chan struct{}, options.RelayedMax),
		lastRelay:  make(map[raft.NodeID]raft.NodeID),
		direct:     make(map[*directConn]struct{}),
		relayed:    make(map[raft.NodeID]int),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// Register adds the service to the node's gRPC server.
func (r *Relay) Register(s grpc.ServiceRegistrar) { flotillav1.RegisterRelayServer(s, r) }

// Close ends all relayed connections. Routes fail afterwards.
func (r *Relay) Close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.cancel()
	r.running.Wait()
}

// trackConn adds a connection to r.running. It returns false after Close.
func (r *Relay) trackConn() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed {
		r.running.Add(1)
	}
	return !r.closed
}

// HasRelayedConn reports whether this node has a connection to another one through a third.
func (r *Relay) HasRelayedConn(node raft.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.relayed[node] > 0
}

// UsesRelay reports whether this node still has a relayed connection to a target whose most recent relay is relayNode.
func (r *Relay) UsesRelay(relayNode raft.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for target := range r.relayed {
		if r.lastRelay[target] == relayNode {
			return true
		}
	}
	return false
}

// addRelayed adds n to the number of relayed connections to a node.
func (r *Relay) addRelayed(target raft.NodeID, n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.relayed[target] += n
	if r.relayed[target] == 0 {
		delete(r.relayed, target)
	}
}

var (
	errClosed    = errors.New("the node is stopping")
	errNoCluster = status.Error(codes.Unavailable, "the node belongs to no cluster yet")
	errSilent    = errors.New("it does not respond")
)

// Connect relays a connection for another node; see flotillav1.Relay.
func (r *Relay) Connect(s flotillav1.Relay_ConnectServer) error {
	first, err := s.Recv()
	if err != nil {
		return err
	}
	target, err := r.checkRelayRequest(first)
	if err != nil {
		return err
	}
	select {
	case r.relaySlots <- struct{}{}:
		defer func() { <-r.relaySlots }()
	default:
		return status.Errorf(codes.ResourceExhausted, "the node already carries %d connections for others", cap(r.relaySlots))
	}
	if !r.awaitPing(s.Context(), target.ID) {
		return status.Errorf(codes.Unavailable, "node %d does not respond to this node either", target.ID)
	}
	return r.dialAndServe(s.Context(), target, nil /* buffers */, func(ctx context.Context, socket net.Conn) error {
		if err := s.Send(new(flotillav1.RelayPiece)); err != nil {
			return err
		}
		newPipe(s, socket).run(ctx)
		return nil
	})
}

// awaitPing reports whether a node responds to pings, and starts them if need be. A successful dial proves nothing,
// because another node may have taken the address. The caller would count the target as alive for as long as the
// relayed connection lasts.
func (r *Relay) awaitPing(ctx context.Context, target raft.NodeID) bool {
	ctx, cancel := context.WithTimeout(ctx, r.dialTimeout())
	defer cancel()
	pings := r.options.Pings
	for !pings.Alive(target) {
		pings.Ask(target)
		if pings.Silent(target) || tick.Sleep(ctx, pollInterval) != nil {
			return false
		}
	}
	return true
}

// dialAndServe dials a member directly, and calls the function serve with the socket. That function must return
// when its context ends. The socket joins the pool buffers, unless that is nil.
func (r *Relay) dialAndServe(ctx context.Context, target shardmap.Node, buffers *sockets.Pool, serve func(context.Context, net.Conn) error) error {
	if !r.trackConn() {
		return status.Error(codes.Unavailable, errClosed.Error())
	}
	defer r.running.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.ctx, cancel)()
	dialCtx, cancelDial := context.WithTimeout(ctx, r.dialTimeout())
	direct := r.dialUnlessSilent(dialCtx, target.ID, target.Addr)
	var socket net.Conn
	err := errSilent
	if direct.hasEnded() {
		socket = direct.conn
		err = direct.err
	} else {
		direct.abandon()
	}
	cancelDial()
	if err != nil {
		return status.Errorf(codes.Unavailable, "node %d cannot be reached from here: %v", target.ID, err)
	}
	if buffers != nil {
		socket = buffers.Add(socket)
	}
	route := r.NewRoute(false /* ownerResends */)
	// A relay cannot see whether requests are outstanding, so it assumes that one always is.
	route.RequestsSent(1)
	// If this closes the socket, the node that asked for it dials again.
	socket = route.trackDirect(target.ID, target.Addr, socket)
	defer socket.Close()
	return serve(ctx, socket)
}

// checkRelayRequest returns the node to connect to, or an error if this node must not or cannot connect it.
func (r *Relay) checkRelayRequest(first *flotillav1.RelayPiece) (peer shardmap.Node, err error) {
	cluster, self := r.options.Identity()
	e := first.GetEnvelope()
	m := r.options.Map()
	target := raft.NodeID(first.GetNode())
	if self == 0 || m == nil {
		return peer, errNoCluster
	}
	if e.GetClusterId() != cluster || e.GetToNode() != uint64(self) {
		return peer, status.Errorf(codes.FailedPrecondition, "this is node %d of cluster %q, not node %d of %.64q", self, cluster, e.GetToNode(), e.GetClusterId())
	}
	if _, known := findMember(m, raft.NodeID(e.GetFromNode())); !known {
		return peer, status.Errorf(codes.FailedPrecondition, "node %d is not a member of the cluster", e.GetFromNode())
	}
	peer, known := findMember(m, target)
	if !known || target == self || uint64(target) == e.GetFromNode() {
		return peer, status.Errorf(codes.FailedPrecondition, "there is no node %d to connect to", target)
	}
	if r.options.Pings.Silent(target) {
		return peer, status.Errorf(codes.Unavailable, "node %d does not respond to this node either", target)
	}
	return peer, nil
}

// findMember finds a node that belongs to the cluster and has an address.
func findMember(m *shardmap.Map, id raft.NodeID) (shardmap.Node, bool) {
	n, ok := m.Node(id)
	return n, ok && id != 0 && n.State != shardmap.NodeRemoved && n.Addr != ""
}
