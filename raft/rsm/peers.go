package rsm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// peersMax limits the nodes that a host learns of. It refuses further ones.
	peersMax = 1024
	// forgetAfter is how long a host tries to reach a node that is neither in Options.Peers nor in one of its groups.
	forgetAfter = time.Hour
	// findForgottenEvery is how often a host asks whether the nodes that it has forgotten are back.
	findForgottenEvery = time.Minute
	// regreetPause is the minimum interval between greetings to a node. It batches roster changes.
	regreetPause = 100 * time.Millisecond
)

// peers tracks the other nodes, and keeps a stream to each for this node's requests. A stream opens after a handshake, the
// greeting, in which two nodes compare their lists of known nodes (rosters). A boot number grows with each start of a node.
type peers struct {
	host *Host
	// started is closed when the host may serve.
	started chan struct{}
	// greetingEnded is signaled when an attempt to greet a node ends.
	greetingEnded  chan struct{}
	loggedRefusals protocol.Refusals

	// mu guards known and its values.
	mu    sync.RWMutex
	known map[raft.NodeID]*peer
}

type peer struct {
	peerStatus
	// wake is signaled when the node should be greeted again.
	wake chan struct{}
	// hasFixedAddr is true if the address is from Options.Peers.
	hasFixedAddr bool
	// boot is the boot number of the process that announced the address.
	boot uint64
	// stream is nil while the node is not connected.
	stream *stream
}

// open begins to connect to Options.Peers, and to the nodes of the roster.
func (ps *peers) open(h *Host) error {
	r, _ := h.stores.identity.copyFor(0 /* node */, 0 /* seenVersion */)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.host = h
	ps.known = make(map[raft.NodeID]*peer)
	ps.started = make(chan struct{})
	ps.greetingEnded = make(chan struct{}, 1)
	for node, addr := range h.options.Peers {
		if !h.options.mayConnect(node) {
			continue
		}
		if err := ps.setLocked(node, addr); err != nil {
			return err
		}
		ps.known[node].hasFixedAddr = true
	}
	for node, record := range r.Nodes {
		ps.updateAddrLocked(node, record.Addr, record.Boot)
	}
	return nil
}

// learn records an address from gossip or from a third node. For a known node, it does so only if the address belongs to
// a later process and the node is not connected.
func (ps *peers) learn(node raft.NodeID, addr string, boot uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.known[node]
	isLaterProcess := p != nil && p.boot < boot && p.stream == nil
	if p == nil || isLaterProcess {
		ps.updateAddrLocked(node, addr, boot)
	}
}

func (ps *peers) learnAll(r *roster) {
	for node, record := range r.Nodes {
		ps.learn(node, record.Addr, record.Boot)
	}
}

// announceRoster connects to the nodes that are new in the roster, and tells all nodes about them.
func (ps *peers) announceRoster() {
	r, _ := ps.host.stores.identity.copyFor(0 /* node */, 0 /* seenVersion */)
	ps.learnAll(&r)
	ps.regreet(ps.nodes())
}

// regreet schedules another greeting to each of the nodes.
func (ps *peers) regreet(nodes []raft.NodeID) {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	for _, node := range nodes {
		if p := ps.known[node]; p != nil {
			wakeup.Send(p.wake)
		}
	}
}

// updateAddrLocked sets the address of a node, unless the address is invalid or Options.Peers fixes it.
func (ps *peers) updateAddrLocked(node raft.NodeID, addr string, boot uint64) {
	if !ps.host.options.mayConnect(node) || checkNode(node) != nil || checkAddr(addr) != nil {
		return
	}
	p := ps.known[node]
	lacksRoom := p == nil && len(ps.known) >= peersMax
	isFixed := p != nil && p.hasFixedAddr
	if lacksRoom || isFixed {
		return
	}
	if ps.setLocked(node, addr) == nil {
		ps.known[node].boot = boot
	}
}

func (ps *peers) setLocked(node raft.NodeID, addr string) error {
	if err := ps.host.transport.SetAddr(node, addr); err != nil {
		return err
	}
	if ps.known[node] == nil {
		p := &peer{wake: make(chan struct{}, 1)}
		ps.known[node] = p
		ps.host.lifetime.spawn(func() { ps.keepConnected(node, p) })
	}
	return nil
}

// forget drops a node that is gone. It returns false if the host still needs the node.
func (ps *peers) forget(node raft.NodeID) bool {
	h := ps.host
	isNeeded := slices.Contains(h.raft.Partners(), node)
	ps.mu.Lock()
	isNeeded = isNeeded || ps.known[node].hasFixedAddr
	if !isNeeded {
		delete(ps.known, node)
		h.transport.RemovePeer(node)
	}
	ps.mu.Unlock()
	if !isNeeded {
		h.stores.identity.forgetAddr(node)
	}
	return !isNeeded
}

// findForgotten periodically exchanges a full greeting with a random node while the host has forgotten some addresses. The
// response lists the nodes that are alive. Otherwise two nodes that have forgotten each other might never reconnect.
func (ps *peers) findForgotten() {
	h := ps.host
	for tick.Sleep(h.lifetime.ctx, min(findForgottenEvery, h.options.forgetAfter)) == nil {
		if nodes := ps.connected(); len(nodes) > 0 && h.stores.identity.lacksAddrs() {
			_ = h.greet(h.lifetime.ctx, nodes[rand.IntN(len(nodes))], new(versions)) // The next round tries again.
		}
	}
}

// connected returns the nodes that have a stream, ascending.
func (ps *peers) connected() []raft.NodeID {
	return slices.DeleteFunc(ps.nodes(), func(node raft.NodeID) bool { return ps.stream(node) == nil })
}

// nodes returns the known nodes, ascending.
func (ps *peers) nodes() []raft.NodeID {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	return slices.Sorted(maps.Keys(ps.known))
}

// stream returns the stream to a node, or nil.
func (ps *peers) stream(node raft.NodeID) *stream {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	if p := ps.known[node]; p != nil {
		return p.stream
	}
	return nil
}

func (ps *peers) setStream(node raft.NodeID, s *stream) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.known[node].stream = s
}

// keepConnected maintains a stream to a node, reconnecting until the host ends or forgets the node.
func (ps *peers) keepConnected(node raft.NodeID, p *peer) {
	retryBackoff := backoff.Backoff{First: 10 * time.Millisecond, Max: time.Second}
	lastReached := time.Now()
	for failures := 0; time.Since(lastReached) < ps.host.options.forgetAfter || !ps.forget(node); failures++ {
		if accepted := ps.runStream(node, p); accepted {
			failures = 0
			lastReached = time.Now()
		}
		select {
		case <-time.After(retryBackoff.Delay(failures)):
		case <-p.wake:
		case <-ps.host.Done():
			return
		}
	}
}

// keepGreeting greets a node whenever p.wake is signaled, until ctx ends or a greeting fails. A greeting that times
// out is repeated.
func (ps *peers) keepGreeting(ctx context.Context, node raft.NodeID, p *peer, exchanged versions) {
	for {
		select {
		case <-p.wake:
		case <-ctx.Done():
			return
		}
		if err := ps.host.greet(ctx, node, &exchanged); errors.Is(err, errGreetingLate) {
			wakeup.Send(p.wake) // On a slow link, the greeting waits behind large commands.
		} else if err != nil {
			ps.noteGreeting(p, err)
			return
		}
		// If ctx ends, the select above returns.
		_ = tick.Sleep(ctx, regreetPause)
	}
}

// runStream greets a node, and then runs one stream until it breaks.
func (ps *peers) runStream(node raft.NodeID, p *peer) (accepted bool) {
	ctx, cancel := context.WithCancel(ps.host.lifetime.ctx)
	defer cancel()
	var exchanged versions
	previous, _ := ps.statusOf(node)
	// After a connection failure, wait for the connection to become ready. Otherwise fail fast, so that a failure is
	// recorded. An attempt after a refusal also fails fast, so that the refusal does not stay on record once the
	// refusing node has stopped.
	waitForReady := previous.lastErr != nil && !previous.isRefused() && !errors.Is(previous.lastErr, errIsTwin)
	err := ps.host.greet(ctx, node, &exchanged, grpc.WaitForReady(waitForReady))
	ps.noteGreeting(p, err)
	if err != nil {
		return false
	}
	grpcStream, err := ps.connect(ctx, node)
	if err != nil || ps.host.followDecisions(ctx, node, cancel) != nil {
		return false
	}
	s := &stream{out: newOutbox[request](), waiting: make(map[uint64]chan<- answer)}
	ps.setStream(node, s)
	var senders sync.WaitGroup
	senders.Go(func() {
		defer cancel()
		// The error can be ignored, because receiveAll below then fails too.
		_ = s.out.drain(ctx, grpcStream)
	})
	senders.Go(func() {
		defer cancel()
		ps.keepGreeting(ctx, node, p, exchanged)
	})
	err = s.receiveAll(grpcStream)
	cancel()
	ps.setStream(node, nil)
	s.end(failure(statusUnknown, fmt.Errorf("the connection to node %d broke: %w", node, err)))
	senders.Wait()
	return true
}

// connect opens a stream, and waits until the node has accepted it.
func (ps *peers) connect(ctx context.Context, node raft.NodeID) (messageStream, error) {
	grpcStream, err := ps.dial(ctx, node, requestServiceDesc().Streams[0])
	if err == nil {
		_, err = receive(grpcStream)
	}
	return grpcStream, err
}

// dial opens a stream to a node that was just greeted.
func (ps *peers) dial(ctx context.Context, node raft.NodeID, streamDesc grpc.StreamDesc) (messageStream, error) {
	h := ps.host
	conn, ok := h.transport.Conn(node)
	if !ok {
		return nil, errors.New("the transport is closed")
	}
	ctx = metadata.AppendToOutgoingContext(ctx,
		keyCluster, h.options.Cluster,
		keyFrom, strconv.FormatUint(uint64(h.options.Self), 10),
		keyTo, strconv.FormatUint(uint64(node), 10),
		keyBoot, strconv.FormatUint(h.stores.boot, 10),
		keyGreets, "1")
	return conn.NewStream(ctx, &streamDesc, "/"+serviceName+"/"+streamDesc.StreamName)
}
