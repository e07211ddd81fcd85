package relay

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// dialTime limits a dial, excluding the handshake.
	dialTime = 2 * time.Second
	// pollInterval is how often the ping status is checked for a node that is being dialed or does not respond.
	pollInterval = 50 * time.Millisecond
	// hedgeDelay is how long to wait for one relay before also trying the next.
	hedgeDelay = 150 * time.Millisecond
	// relaysMax limits the relays that one dial tries. Each dial picks them at random.
	relaysMax = 8
	// relaysFailFast replaces relaysMax for watches, because each relay delays a failure by hedgeDelay.
	relaysFailFast = 2
	// If there are fewer than relaysMin candidates, nodes with an unknown ping status are tried as relays too.
	relaysMin = 2

	// If its owner retries requests, a relayed connection is closed once the target has responded directly for
	// directTime. If the owner does not, the target must have responded directly for finishTime, so that calls in
	// flight can finish, and the connection must also have been idle for quietTime.
	directTime = time.Second
	finishTime = 5 * time.Second
	quietTime  = 250 * time.Millisecond
)

// Route dials the connections to one node for its owner, such as a gRPC client connection. If the node does not respond
// directly, the route asks other nodes (relays) to forward the connection, until the direct link works again.
type Route struct {
	relay        *Relay
	ownerResends bool
	// failFast is true if the route tries few relays, and does not wait long for an unresponsive node.
	failFast bool
	relayed  atomic.Bool

	// mu guards the fields below, and the mutable fields of the route's direct connections.
	mu sync.Mutex
	// pending is the number of outstanding requests.
	pending int
	// direct is the latest direct connection, or nil.
	direct *directConn
}

// NewRoute returns a Route that has not dialed yet. The argument ownerResends says that the owner sends requests
// again if their connection breaks. A relayed connection may then end while it is busy.
func (r *Relay) NewRoute(ownerResends bool) *Route {
	return &Route{relay: r, ownerResends: ownerResends}
}

// NewWatchRoute returns a Route for watches, which always expect data, and resume if their connection breaks. A watch
// cannot try another replica while it dials, so the route tries few relays and gives up quickly.
func (r *Relay) NewWatchRoute() *Route {
	return &Route{relay: r, ownerResends: true, failFast: true, pending: 1}
}

// IsRelayed reports whether the last connection leads through a third node.
func (rt *Route) IsRelayed() bool { return rt.relayed.Load() }

// Dial connects to an address before ctx ends. It is for grpc.WithContextDialer.
func (rt *Route) Dial(ctx context.Context, addr string) (net.Conn, error) {
	rt.relayed.Store(false)
	r := rt.relay
	ctx, cancel := context.WithTimeout(ctx, r.dialTimeout())
	defer cancel()
	target, isPeer := r.peerAt(addr)
	if !isPeer {
		conn, err := r.options.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return rt.trackDirect(0, addr, conn), nil
	}
	direct := r.dialUnlessSilent(ctx, target, addr)
	if !r.options.Pings.Silent(target) && direct.hasEnded() && direct.err == nil {
		return rt.trackDirect(target, addr, direct.conn), nil
	}
	candidates := r.relayCandidates(target)
	if rt.failFast {
		candidates = candidates[:min(len(candidates), relaysFailFast)]
	}
	conn, err := r.dialRelayed(ctx, candidates, target, rt.ownerResends)
	if err != nil {
		// If the direct dial is still pending, the node was found unresponsive, even if Pings no longer reports that.
		if rt.failFast && direct.isPendingAfter(ctx, r.probeAfter()) {
			direct.abandon()
			return nil, errSilent
		}
		conn, err := direct.result(ctx)
		if err != nil {
			return nil, err
		}
		return rt.trackDirect(target, addr, conn), nil
	}
	direct.abandon()
	rt.relayed.Store(true)
	return conn, nil
}

// peerAt returns the ID of the cluster member at addr. It returns false if that is unknown or is this node, in which
// case the connection cannot be relayed.
func (r *Relay) peerAt(addr string) (raft.NodeID, bool) {
	_, self := r.options.Identity()
	m := r.options.Map()
	if self == 0 || m == nil {
		return 0, false
	}
	// A node that is down may have left its address to another one.
	i := slices.IndexFunc(m.Nodes, func(n shardmap.Node) bool {
		return n.Addr == addr && (n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining)
	})
	if i < 0 {
		i = slices.IndexFunc(m.Nodes, func(n shardmap.Node) bool { return n.Addr == addr && n.State != shardmap.NodeRemoved })
	}
	if i < 0 || m.Nodes[i].ID == self {
		return 0, false
	}
	return m.Nodes[i].ID, true
}

// dialAttempt is an attempt to connect directly.
type dialAttempt struct {
	cancel context.CancelFunc
	// done is closed when conn and err are set.
	done chan struct{}
	conn net.Conn
	err  error
}

func (r *Relay) dial(ctx context.Context, addr string) *dialAttempt {
	ctx, cancel := context.WithCancel(ctx)
	d := &dialAttempt{cancel: cancel, done: make(chan struct{})}
	// This goroutine ends with ctx.
	go func() {
		defer close(d.done)
		d.conn, d.err = r.options.Dial(ctx, addr)
	}()
	return d
}

// dialTimeout limits an attempt to connect.
func (r *Relay) dialTimeout() time.Duration { return dialTime + r.options.Pings.Lateness() }

// dialUnlessSilent starts a direct dial. It returns when the dial has finished, or when pings show that the node does
// not respond.
func (r *Relay) dialUnlessSilent(ctx context.Context, target raft.NodeID, addr string) *dialAttempt {
	pings := r.options.Pings
	d := r.dial(ctx, addr)
	for probeAt := time.Now().Add(r.probeAfter()); !pings.Silent(target) && d.isPendingAfter(ctx, pollInterval); {
		if !time.Now().Before(probeAt) {
			pings.Ask(target)
		}
	}
	return d
}

// isPendingAfter waits for up to timeout. It returns false as soon as the attempt or ctx ends.
func (d *dialAttempt) isPendingAfter(ctx context.Context, timeout time.Duration) bool {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-d.done:
	case <-ctx.Done():
	}
	return false
}

func (d *dialAttempt) hasEnded() bool {
	select {
	case <-d.done:
		return true
	default:
		return false
	}
}

func (d *dialAttempt) result(ctx context.Context) (net.Conn, error) {
	select {
	case <-d.done:
		return d.conn, d.err
	case <-ctx.Done():
		d.abandon()
		return nil, ctx.Err()
	}
}

// abandon ends the attempt, and closes the connection if there is one.
func (d *dialAttempt) abandon() {
	d.cancel()
	go func() {
		<-d.done
		if d.conn != nil {
			d.conn.Close()
		}
	}()
}

var errNoOtherNode = errors.New("no other node responds")

// relayResult is the result of asking one node to relay a connection.
type relayResult struct {
	relayNode raft.NodeID
	conn      net.Conn
	err       error
}

// dialRelayed tries the candidates in order, and returns the first relayed connection. It starts the next attempt when
// one fails, or after hedgeDelay.
func (r *Relay) dialRelayed(ctx context.Context, candidates []shardmap.Node, target raft.NodeID, resends bool) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan relayResult, len(candidates))
	untried := candidates
	lastErr := errNoOtherNode
	pendingAttempts := 0
	defer func() { go closeAll(results, pendingAttempts) }()
	for len(untried) > 0 || pendingAttempts > 0 {
		if len(untried) > 0 {
			via := untried[0]
			untried = untried[1:]
			pendingAttempts++
			// This goroutine ends with ctx.
			go func() {
				conn, err := r.connect(ctx, via, target, resends)
				results <- relayResult{via.ID, conn, err}
			}()
		}
		hedge := time.NewTimer(hedgeDelay)
		select {
		case result := <-results:
			hedge.Stop()
			pendingAttempts--
			if result.err == nil {
				r.rememberRelay(target, result.relayNode)
				return result.conn, nil
			}
			lastErr = result.err
		case <-hedge.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return nil, lastErr
}

// closeAll closes the connections that arrive too late.
func closeAll(lateResults <-chan relayResult, n int) {
	for range n {
		if result := <-lateResults; result.conn != nil {
			result.conn.Close()
		}
	}
}

// relayCandidates returns nodes that may be able to relay to the target. The last successful relay comes first.
func (r *Relay) relayCandidates(target raft.NodeID) []shardmap.Node {
	_, self := r.options.Identity()
	m := r.options.Map()
	r.mu.Lock()
	lastRelay := r.lastRelay[target]
	r.mu.Unlock()
	var candidates, unknown []shardmap.Node
	for _, i := range rand.Perm(len(m.Nodes)) {
		n := m.Nodes[i]
		switch {
		case n.ID == self || n.ID == target || n.State == shardmap.NodeRemoved || n.Addr == "" || r.options.Pings.Silent(n.ID):
		case n.ID == lastRelay:
			candidates = slices.Insert(candidates, 0, n)
		case r.options.Pings.Alive(n.ID):
			candidates = append(candidates, n)
		default:
			unknown = append(unknown, n)
		}
	}
	candidates = append(candidates, unknown[:min(len(unknown), max(0, relaysMin-len(candidates)))]...)
	return candidates[:min(len(candidates), relaysMax)]
}

// rememberRelay records which node has relayed a connection to the target.
func (r *Relay) rememberRelay(target, relayNode raft.NodeID) {
	r.mu.Lock()
	changed := r.lastRelay[target] != relayNode
	r.lastRelay[target] = relayNode
	r.mu.Unlock()
	if changed {
		r.options.Logger.Info("a node does not respond directly, reaching it through another one", slog.Uint64("peer", uint64(target)), slog.Uint64("through", uint64(relayNode)))
	}
}

// connect asks relayNode to relay a connection to the target.
func (r *Relay) connect(ctx context.Context, relayNode shardmap.Node, target raft.NodeID, resends bool) (net.Conn, error) {
	cc, err := r.options.Conn(relayNode.Addr)
	if err != nil {
		return nil, err
	}
	// ctx is for connecting only. The stream lasts longer.
	streamCtx, cancel := context.WithCancel(r.ctx)
	stop := context.AfterFunc(ctx, cancel)
	s, err := flotillav1.NewRelayClient(cc).Connect(streamCtx)
	if err == nil {
		cluster, self := r.options.Identity()
		s.Send(&flotillav1.RelayPiece{Node: uint64(target), Envelope: &flotillav1.Envelope{ClusterId: cluster, FromNode: uint64(self), ToNode: uint64(relayNode.ID)}})
		// Recv also reports a failure of Send.
		_, err = s.Recv()
	}
	if err == nil && !stop() {
		err = ctx.Err()
	}
	if err == nil && !r.trackConn() {
		err = errClosed
	}
	if err != nil {
		cancel()
		return nil, err
	}
	callerEnd, streamEnd := net.Pipe()
	p := newPipe(s, streamEnd)
	r.addRelayed(target, 1)
	go func() {
		defer r.running.Done()
		defer r.addRelayed(target, -1)
		var watching sync.WaitGroup
		watching.Go(func() { r.endWhenDirect(streamCtx, cancel, p, relayNode.ID, target, resends) })
		p.run(streamCtx)
		cancel()
		watching.Wait()
	}()
	return callerEnd, nil
}

// endWhenDirect closes a relayed connection once the target is directly reachable again. Until then it keeps pinging
// the relay and the target.
func (r *Relay) endWhenDirect(ctx context.Context, cancel context.CancelFunc, p *pipe, via, target raft.NodeID, resends bool) {
	ticker := time.NewTicker(quietTime)
	defer ticker.Stop()
	lastSilent := time.Now()
	for {
		select {
		case now := <-ticker.C:
			r.options.Pings.Ask(via)
			r.options.Pings.Ask(target)
			if !r.options.Pings.Alive(target) {
				lastSilent = now
			}
			directFor := now.Sub(lastSilent)
			mayInterrupt := resends && directFor >= directTime
			hasFinished := directFor >= finishTime && p.idleFor(now) >= quietTime
			if mayInterrupt || hasFinished {
				cancel()
			}
		case <-ctx.Done():
			return
		}
	}
}
