package transport

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// Handler receives what the transport delivers. *multiraft.Host implements it.
type Handler interface {
	// HandleMessages handles messages of one peer, in the order in which it sent them (but see "Large entries" in the
	// package comment). The slice is valid only during the call, but the handler may keep the bodies. The call must return
	// quickly, because the peer's next messages wait for it.
	HandleMessages(from raft.NodeID, ms []raft.Message)
	// HandleSnapshot installs a snapshot and returns when that is done. The function next returns the chunks in
	// order, and then io.EOF; the handler may keep them, unless Options.ReuseChunks is set. After
	// any other error the rest will not come, and the handler must not install anything. ctx is
	// done when the transfer ends. The sender is told the error that HandleSnapshot returns.
	HandleSnapshot(ctx context.Context, from raft.NodeID, header SnapshotHeader, next func() ([]byte, error)) error
	// PeerUp and PeerDown are called in order, from one goroutine, and must return quickly. If a
	// new process replaces the peer's old one, PeerDown is called and then PeerUp. PeerDown is also
	// called if the two nodes stop pinging each other; Transport.Silent is false then.
	PeerUp(node raft.NodeID, boot uint64)
	PeerDown(node raft.NodeID)
	// Stuck says which part of the handler makes no progress, or "" if all parts do. It must return quickly. While a part
	// is stuck, the transport sends no pings, because a node that cannot do its work must not look alive.
	Stuck() string
	// The transport serves the handler's checkpoints to peers.
	Checkpoints
}

// Transport connects this node to all others.
type Transport struct {
	nodeView
	opts     Options
	log      *slog.Logger
	counters counters
	// refusals suppresses repeated log lines about refused streams, in both directions.
	refusals protocol.Refusals

	// ctx is cancelled by Close.
	ctx    context.Context
	cancel context.CancelFunc
	// wg tracks all goroutines except those of a peerConn.
	wg sync.WaitGroup
	// changed is signaled when a peer may have gone up or down.
	changed chan struct{}
	// leaving is true once Leave has been called.
	leaving atomic.Bool
	// finderOpen is true if this node's finder port is open, according to the last
	// call to TellFinder.
	finderOpen atomic.Bool

	// peers is never modified, only replaced, so that reading it takes no lock.
	peers atomic.Pointer[map[raft.NodeID]*peer]

	policy pingPolicy
	// lateness holds the time.Duration that Lateness returns.
	lateness atomic.Int64
	// sockets maps the remote address of each inbound connection to its *inboundSocket.
	sockets sync.Map

	// lastPair is the number of the latest outgoing stream of messages.
	lastPair atomic.Uint64

	inbounds     inboundStreams
	junctions    junctions
	snapshotsOut *snapshotSender
	snapshotsIn  *snapshotReceiver

	// mu guards the fields below, and serializes updates of peers.
	mu    sync.Mutex
	state state
	// Start sets identity and handler once, before anything reads them.
	identity Identity
	handler  Handler
	// removed lists the removed peers that have not yet been reported to the handler as down.
	removed []*peer
}

type state uint8

const (
	stateNew state = iota
	stateStarted
	stateClosed
)

// New returns a transport that does nothing before Start.
func New(opts Options) (*Transport, error) {
	opts = opts.withDefaults()
	if err := errors.Join(opts.Limits.check(), opts.Timing.check()); err != nil {
		return nil, err
	}
	t := &Transport{
		opts:      opts,
		log:       opts.Logger,
		changed:   make(chan struct{}, 1),
		inbounds:  inboundStreams{streams: make(map[inboundKey]*inboundStream)},
		junctions: junctions{byPair: make(map[pairKey]*junction)},
	}
	t.ForNode = nodeTransport{t}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.peers.Store(new(map[raft.NodeID]*peer))
	t.snapshotsOut = newSnapshotSender(t)
	t.snapshotsIn = newSnapshotReceiver(t)
	return t, nil
}

// Register adds the transport's services to the node's gRPC server, which must have ServerOptions.
// The services answer Unavailable before Start and after Close.
func (t *Transport) Register(r grpc.ServiceRegistrar) {
	flotillav1.RegisterRaftTransportServer(r, &raftService{t: t})
	flotillav1.RegisterBulkServer(r, &bulkService{t: t})
	flotillav1.RegisterCheckpointsServer(r, &checkpointService{t: t})
}

// Start sets this node's identity and handler, and begins to send and receive. It must be called
// once.
func (t *Transport) Start(id Identity, h Handler) error {
	if err := id.check(); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch t.state {
	case stateClosed:
		return ErrClosed
	case stateStarted:
		return errors.New("transport: started twice")
	}
	t.state = stateStarted
	t.identity = id
	t.handler = h
	t.wg.Add(2)
	go t.notifyLoop()
	go t.watchPeers()
	return nil
}

// Close ends all streams and connections. It waits for the transport's goroutines and for calls of
// the handler. When it has returned, the handler is not called again.
func (t *Transport) Close() {
	t.mu.Lock()
	t.state = stateClosed
	peers := *t.peers.Load()
	t.peers.Store(new(map[raft.NodeID]*peer))
	t.mu.Unlock()
	t.cancel()
	for _, p := range peers {
		if pc := p.currentConn(); pc != nil {
			pc.close()
		}
	}
	t.wg.Wait()
}

// enter adds a goroutine to t.wg, so that Close waits for it. It returns
// false, and adds nothing, if the transport is not started or is closed.
func (t *Transport) enter() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state != stateStarted {
		return false
	}
	t.wg.Add(1)
	return true
}

// SetAddr sets a node's address and makes it a peer. If the address has changed, new connections
// replace the old ones. SetAddr ignores this node's own id, so that callers can pass a whole table
// of nodes.
func (t *Transport) SetAddr(node raft.NodeID, addr string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch t.state {
	case stateNew:
		return ErrNotStarted
	case stateClosed:
		return ErrClosed
	}
	if node == t.identity.Self || node == 0 {
		return nil
	}
	p := (*t.peers.Load())[node]
	if p == nil {
		p = newPeer(node, t.identity, &t.opts)
	} else if old := p.currentConn(); old.addr == addr {
		return nil
	}
	pc, err := t.newPeerConn(p, addr)
	if err != nil {
		return err
	}
	t.replaceConn(p, pc)
	t.storePeer(node, p)
	t.policy.mu.Lock()
	p.setWantedPace(t.opts.Clock(), t.policy.wantedPaceLocked(node))
	t.policy.mu.Unlock()
	pc.start()
	t.log.Info("peer has a new address", "peer", node, "addr", addr)
	return nil
}

// replaceConn makes pc the connection to p and retires the old one.
func (t *Transport) replaceConn(p *peer, pc *peerConn) {
	p.mu.Lock()
	old := p.conn
	p.conn = pc
	p.mu.Unlock()
	if old != nil {
		t.retire(old)
	}
}

// retire closes a connection in the background, because it may be blocked in a send.
func (t *Transport) retire(pc *peerConn) {
	pc.cancel()
	t.wg.Add(1)
	go func() {
		defer t.wg.Done()
		pc.close()
	}()
}

// storePeer replaces the map t.peers by a copy that maps node to p. If p is nil, the copy has no entry for node. The
// caller holds mu.
func (t *Transport) storePeer(node raft.NodeID, p *peer) {
	next := maps.Clone(*t.peers.Load())
	if p != nil {
		if next == nil {
			next = make(map[raft.NodeID]*peer)
		}
		next[node] = p
	} else {
		delete(next, node)
	}
	t.peers.Store(&next)
}

// RemovePeer closes the connections to a node and drops its queue. If the node was up, the handler
// is told that it is down.
func (t *Transport) RemovePeer(node raft.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := (*t.peers.Load())[node]
	if p == nil || t.state != stateStarted {
		return
	}
	t.storePeer(node, nil)
	p.mu.Lock()
	p.removed = true
	p.queue.clear()
	// Detach the queue from the common limit. Otherwise messages from a concurrent Send would count against it forever.
	p.queue.shared = nil
	pc := p.conn
	p.conn = nil
	p.mu.Unlock()
	t.removed = append(t.removed, p)
	t.retire(pc)
	t.signalChange()
	t.log.Info("peer removed", "peer", node)
}

// Send queues messages for a node, in order, and returns immediately. If the queue is full, the
// oldest messages are dropped. Messages to an unknown node are dropped too. The caller must not
// change the bodies of ms afterwards.
func (t *Transport) Send(to raft.NodeID, ms []raft.Message) {
	p := t.peer(to)
	if p == nil {
		t.counters.droppedUnknownPeer.Add(uint64(len(ms)))
		return
	}
	for i := range ms {
		if messageBytes(&ms[i]) > messageBytesMax {
			ms = t.withoutTooLarge(to, ms)
			break
		}
	}
	dropped, idle := p.push(ms)
	if dropped > 0 {
		t.counters.droppedQueueFull.Add(uint64(dropped))
	}
	if idle {
		p.ask(t.opts.Clock())
	}
}

func (t *Transport) withoutTooLarge(to raft.NodeID, ms []raft.Message) []raft.Message {
	kept := make([]raft.Message, 0, len(ms))
	for i := range ms {
		size := messageBytes(&ms[i])
		if size <= messageBytesMax {
			kept = append(kept, ms[i])
			continue
		}
		t.counters.droppedTooLarge.Add(1)
		t.log.Error("dropped a message that is too large for any peer", "peer", to, "group", ms[i].Group, "bytes", size, "max", messageBytesMax)
	}
	return kept
}

// Conn returns the connection that carries the messages to a peer, so that other services can share it. It returns
// false if the node is not a peer. The transport closes the connection if the peer's address changes, and aborts its
// calls if the peer stays silent for a long time.
func (t *Transport) Conn(node raft.NodeID) (grpc.ClientConnInterface, bool) {
	if p := t.peer(node); p != nil {
		if pc := p.currentConn(); pc != nil {
			return pc.messages, true
		}
	}
	return nil, false
}

func (t *Transport) peer(node raft.NodeID) *peer { return (*t.peers.Load())[node] }

func (t *Transport) envelopeTo(node raft.NodeID) *flotillav1.Envelope {
	return envelope{clusterID: t.identity.ClusterID, from: t.identity.Self, to: node, boot: t.identity.Boot, protocols: t.opts.Levels.Range()}.encode()
}

// signalChange wakes notifyLoop after a peer has gone up or down.
func (t *Transport) signalChange() { wakeup.Send(t.changed) }

// notifyLoop calls the handler's PeerUp and PeerDown until the transport closes.
func (t *Transport) notifyLoop() {
	defer t.wg.Done()
	for {
		select {
		case <-t.changed:
			t.notifyChanges()
		case <-t.ctx.Done():
			return
		}
	}
}

func (t *Transport) notifyChanges() {
	t.mu.Lock()
	removed := t.removed
	t.removed = nil
	t.mu.Unlock()
	for _, p := range removed {
		t.notifyPeerChange(p)
	}
	for _, p := range t.sortedPeers() {
		t.notifyPeerChange(p)
	}
}

func (t *Transport) notifyPeerChange(p *peer) {
	down, up, boot := p.changes()
	// Peers that are pinged only temporarily, as after Ask, come up all the time. Log those at debug level.
	level := slog.LevelDebug
	if p.isMonitored() {
		level = slog.LevelInfo
	}
	if down {
		if p.state().pace != paceNone {
			t.counters.peerDowns.Add(1)
			t.log.Info("peer down", "peer", p.id)
		}
		t.handler.PeerDown(p.id)
	}
	if up {
		t.counters.peerUps.Add(1)
		t.log.Log(t.ctx, level, "peer up", "peer", p.id, "boot", boot)
		if pc := p.currentConn(); pc != nil {
			pc.resetAfterPeerUp()
		}
		t.handler.PeerUp(p.id, boot)
	}
}

func (t *Transport) sortedPeers() []*peer {
	peers := *t.peers.Load()
	sorted := make([]*peer, 0, len(peers))
	for _, node := range slices.Sorted(maps.Keys(peers)) {
		sorted = append(sorted, peers[node])
	}
	return sorted
}

// Alive reports whether a node is up: we have heard it, and it has confirmed that it hears us,
// within SuspectAfter. For this node it is true, and for a node that is not pinged it is false.
func (t *Transport) Alive(node raft.NodeID) bool {
	if p := t.peer(node); p != nil {
		return p.isUp()
	}
	return t.isSelf(node)
}

// Leave immediately tells the peers that this node is about to stop.
func (t *Transport) Leave() {
	t.leaving.Store(true)
	for _, p := range *t.peers.Load() {
		wakeup.Send(p.pingNow)
	}
}

// Leaving reports whether a peer has announced that it is about to stop.
func (t *Transport) Leaving(node raft.NodeID) bool {
	p := t.peer(node)
	return p != nil && p.isLeaving()
}

// Boot returns the boot number in the last ping of a node, or false if none has arrived.
func (t *Transport) Boot(node raft.NodeID) (uint64, bool) {
	if p := t.peer(node); p != nil {
		boot := p.liveness().Boot
		return boot, boot != 0
	}
	if t.isSelf(node) {
		return t.identity.Boot, true
	}
	return 0, false
}

// Liveness returns what is known about a peer's liveness, or false if the node is not a peer.
func (t *Transport) Liveness(node raft.NodeID) (PeerLiveness, bool) {
	if p := t.peer(node); p != nil {
		return p.liveness(), true
	}
	return PeerLiveness{}, false
}

// Clock estimates a node's current wall clock from its pings, in Unix milliseconds. ok is false if the node is not up.
// For the local node, it returns Options.Wall.
func (t *Transport) Clock(node raft.NodeID) (unixMs int64, ok bool) {
	if p := t.peer(node); p != nil {
		return p.clock(t.opts.Clock())
	}
	return t.opts.Wall(), t.isSelf(node)
}

// Clocks returns the clocks of this node and of the peers that are up, in unix milliseconds and in
// no particular order.
func (t *Transport) Clocks() []int64 {
	now := t.opts.Clock()
	clocks := []int64{t.opts.Wall()}
	for _, p := range *t.peers.Load() {
		if ms, ok := p.clock(now); ok {
			clocks = append(clocks, ms)
		}
	}
	return clocks
}

func (t *Transport) isSelf(node raft.NodeID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state == stateStarted && node == t.identity.Self
}

// PeerStatus is the state of one peer.
type PeerStatus struct {
	PeerLiveness
	Addr string
	// QueueMessages and QueueBytes measure the messages that are waiting to be sent.
	QueueMessages int
	QueueBytes    int
}

// Peers returns the peers, sorted by node id.
func (t *Transport) Peers() []PeerStatus {
	var all []PeerStatus
	for _, p := range t.sortedPeers() {
		s := PeerStatus{PeerLiveness: p.liveness()}
		p.mu.Lock()
		s.QueueMessages, s.QueueBytes = p.queue.count, p.queue.bytes
		if p.conn != nil {
			s.Addr = p.conn.addr
			count, bytes := p.conn.detour.Load().queued()
			s.QueueMessages += count
			s.QueueBytes += bytes
		}
		p.mu.Unlock()
		all = append(all, s)
	}
	return all
}

// Stats returns the current values of the counters.
func (t *Transport) Stats() Stats { return t.counters.read() }
