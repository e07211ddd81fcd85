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
	dialTime  = 2 * time.Second        // for a connection, without its handshake
	lookEvery = 50 * time.Millisecond  // at a node that is being dialed, or does not answer
	askNext   = 150 * time.Millisecond // without an answer, before another node is asked too
	askMax    = 8                      // nodes asked for one connection. Each attempt draws them anew
	askHasty  = 2                      // askMax for watches: each further node delays giving up by askNext
	askMin    = 2                      // if fewer nodes are known to respond, others are asked too

	// After the node has responded directly for directTime, a relayed connection ends if its owner resends.
	// Otherwise it ends after quietAfter, which is enough for calls that wait for an answer, as soon as no data
	// has moved for quietTime.
	directTime = time.Second
	quietAfter = 5 * time.Second
	quietTime  = 250 * time.Millisecond
)

// Route dials the connections of one owner to one node.
type Route struct {
	relay   *Relay
	resends bool
	hasty   bool // it asks few third nodes, and does not wait long for a silent node
	relayed atomic.Bool

	mu      sync.Mutex  // guards what follows, and the fields of the route's direct connections
	pending int         // requests without an answer
	direct  *directConn // the latest; nil: none
}

// NewRoute returns a Route that has not dialed yet. resends says that the owner sends requests again if their
// connection breaks. A relayed connection may then end while it is busy.
func (r *Relay) NewRoute(resends bool) *Route { return &Route{relay: r, resends: resends} }

// NewWatchRoute returns a Route for watches. They always wait for something, and resume if their connection breaks.
// While a watch dials, it tries no other member of its group. So the route asks few third nodes, and soon gives up
// a silent node that they do not reach.
func (r *Relay) NewWatchRoute() *Route {
	return &Route{relay: r, resends: true, hasty: true, pending: 1}
}

// Relayed reports whether the last connection leads through a third node.
func (t *Route) Relayed() bool { return t.relayed.Load() }

// Dial connects to an address before ctx ends. It is for grpc.WithContextDialer.
func (t *Route) Dial(ctx context.Context, addr string) (net.Conn, error) {
	t.relayed.Store(false)
	r := t.relay
	ctx, cancel := context.WithTimeout(ctx, r.dialTimeout())
	defer cancel()
	to, asks := r.asksFor(addr)
	if !asks {
		conn, err := r.options.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return t.keep(0, addr, conn), nil
	}
	direct := r.dialUnlessSilent(ctx, to, addr)
	if !r.options.Pings.Silent(to) && direct.ended() && direct.err == nil {
		return t.keep(to, addr, direct.conn), nil
	}
	thirds := r.thirds(to)
	if t.hasty {
		thirds = thirds[:min(len(thirds), askHasty)]
	}
	conn, err := r.ask(ctx, thirds, to, t.resends)
	if err != nil {
		// If direct still waits, the node was silent. The pings may have forgotten that by now.
		if t.hasty && direct.waits(ctx, r.doubtAfter()) {
			direct.abandon()
			return nil, errSilent
		}
		conn, err := direct.result(ctx)
		if err != nil {
			return nil, err
		}
		return t.keep(to, addr, conn), nil
	}
	direct.abandon()
	t.relayed.Store(true)
	return conn, nil
}

// asksFor returns the node at an address. It returns false if no other node may connect this one with it.
func (r *Relay) asksFor(addr string) (raft.NodeID, bool) {
	_, self := r.options.Identity()
	m := r.options.Map()
	if self == 0 || m == nil {
		return 0, false
	}
	i := slices.IndexFunc(m.Nodes, func(n shardmap.Node) bool { return n.Addr == addr && n.State != shardmap.NodeRemoved })
	if i < 0 || m.Nodes[i].ID == self {
		return 0, false
	}
	return m.Nodes[i].ID, true
}

// dialing is an attempt to connect directly.
type dialing struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when conn and err are set
	conn   net.Conn
	err    error
}

func (r *Relay) dial(ctx context.Context, addr string) *dialing {
	ctx, cancel := context.WithCancel(ctx)
	d := &dialing{cancel: cancel, done: make(chan struct{})}
	go func() { // ends with ctx
		defer close(d.done)
		d.conn, d.err = r.options.Dial(ctx, addr)
	}()
	return d
}

// dialTimeout limits an attempt to connect.
func (r *Relay) dialTimeout() time.Duration { return dialTime + r.options.Pings.Lateness() }

// dialUnlessSilent begins to connect directly. It returns when that has ended, or the node is silent.
func (r *Relay) dialUnlessSilent(ctx context.Context, to raft.NodeID, addr string) *dialing {
	pings, d := r.options.Pings, r.dial(ctx, addr)
	for doubt := time.Now().Add(r.doubtAfter()); !pings.Silent(to) && d.waits(ctx, lookEvery); {
		if !time.Now().Before(doubt) {
			pings.Ask(to)
		}
	}
	return d
}

// waits waits for a while. It returns false if the attempt or ctx has ended.
func (d *dialing) waits(ctx context.Context, t time.Duration) bool {
	timer := time.NewTimer(t)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-d.done:
	case <-ctx.Done():
	}
	return false
}

func (d *dialing) ended() bool {
	select {
	case <-d.done:
		return true
	default:
		return false
	}
}

func (d *dialing) result(ctx context.Context) (net.Conn, error) {
	select {
	case <-d.done:
		return d.conn, d.err
	case <-ctx.Done():
		d.abandon()
		return nil, ctx.Err()
	}
}

// abandon ends the attempt, and closes the connection if there is one.
func (d *dialing) abandon() {
	d.cancel()
	go func() {
		<-d.done
		if d.conn != nil {
			d.conn.Close()
		}
	}()
}

var errNoOtherNode = errors.New("no other node responds")

// answer is what came of asking a node in the middle.
type answer struct {
	from raft.NodeID
	conn net.Conn
	err  error
}

// ask asks third nodes to connect this one with another. It asks one after another, and the next one too if there is no
// answer soon.
func (r *Relay) ask(ctx context.Context, thirds []shardmap.Node, to raft.NodeID, resends bool) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan answer, len(thirds))
	rest, last, open := thirds, errNoOtherNode, 0
	defer func() { go closeAll(answers, open) }()
	for len(rest) > 0 || open > 0 {
		if len(rest) > 0 {
			third := rest[0]
			rest, open = rest[1:], open+1
			go func() { // ends with ctx
				conn, err := r.connect(ctx, third, to, resends)
				answers <- answer{third.ID, conn, err}
			}()
		}
		next := time.NewTimer(askNext)
		select {
		case a := <-answers:
			next.Stop()
			open--
			if a.err == nil {
				r.found(to, a.from)
				return a.conn, nil
			}
			last = a.err
		case <-next.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return nil, last
}

// closeAll closes the connections that arrive too late.
func closeAll(late <-chan answer, n int) {
	for range n {
		if a := <-late; a.conn != nil {
			a.conn.Close()
		}
	}
}

// thirds returns nodes that may reach another one. The first is the one that did so last.
func (r *Relay) thirds(to raft.NodeID) []shardmap.Node {
	_, self := r.options.Identity()
	m := r.options.Map()
	r.mu.Lock()
	last := r.through[to]
	r.mu.Unlock()
	var thirds, unknown []shardmap.Node
	for _, i := range rand.Perm(len(m.Nodes)) {
		n := m.Nodes[i]
		switch {
		case n.ID == self || n.ID == to || n.State == shardmap.NodeRemoved || n.Addr == "" || r.options.Pings.Silent(n.ID):
		case n.ID == last:
			thirds = slices.Insert(thirds, 0, n)
		case r.options.Pings.Alive(n.ID):
			thirds = append(thirds, n)
		default:
			unknown = append(unknown, n)
		}
	}
	thirds = append(thirds, unknown[:min(len(unknown), max(0, askMin-len(thirds)))]...)
	return thirds[:min(len(thirds), askMax)]
}

// found remembers which node has connected this one with another.
func (r *Relay) found(to, through raft.NodeID) {
	r.mu.Lock()
	changed := r.through[to] != through
	r.through[to] = through
	r.mu.Unlock()
	if changed {
		r.options.Logger.Info("a node does not respond directly, reaching it through another one", slog.Uint64("peer", uint64(to)), slog.Uint64("through", uint64(through)))
	}
}

// connect asks one node in the middle to connect this one with another.
func (r *Relay) connect(ctx context.Context, third shardmap.Node, to raft.NodeID, resends bool) (net.Conn, error) {
	cc, err := r.options.Conn(third.Addr)
	if err != nil {
		return nil, err
	}
	// ctx is for connecting only. The stream lasts longer.
	streamCtx, cancel := context.WithCancel(r.ctx)
	stop := context.AfterFunc(ctx, cancel)
	s, err := flotillav1.NewRelayClient(cc).Connect(streamCtx)
	if err == nil {
		cluster, self := r.options.Identity()
		s.Send(&flotillav1.RelayPiece{Node: uint64(to), Envelope: &flotillav1.Envelope{ClusterId: cluster, FromNode: uint64(self), ToNode: uint64(third.ID)}})
		_, err = s.Recv() // also has the error of Send
	}
	if err == nil && !stop() {
		err = ctx.Err()
	}
	if err == nil && !r.enter() {
		err = errClosed
	}
	if err != nil {
		cancel()
		return nil, err
	}
	near, far := net.Pipe()
	p := newPipe(s, far)
	r.count(to, 1)
	go func() {
		defer r.running.Done()
		defer r.count(to, -1)
		var watching sync.WaitGroup
		watching.Go(func() { r.endWhenDirect(streamCtx, cancel, p, third.ID, to, resends) })
		p.run(streamCtx)
		cancel()
		watching.Wait()
	}()
	return near, nil
}

// endWhenDirect ends a relayed connection when it is no longer needed. Until then it keeps the pings to
// both other nodes going.
func (r *Relay) endWhenDirect(ctx context.Context, end context.CancelFunc, p *pipe, third, to raft.NodeID, resends bool) {
	ticker := time.NewTicker(quietTime)
	defer ticker.Stop()
	silent := time.Now() // when the node last did not respond directly
	for {
		select {
		case now := <-ticker.C:
			r.options.Pings.Ask(third)
			r.options.Pings.Ask(to)
			if !r.options.Pings.Alive(to) {
				silent = now
			}
			direct := now.Sub(silent)
			if resends && direct >= directTime || direct >= quietAfter && p.quiet(now) >= quietTime {
				end()
			}
		case <-ctx.Done():
			return
		}
	}
}
