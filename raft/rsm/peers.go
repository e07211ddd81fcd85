package rsm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

// peersMax limits the nodes that a host learns of. It ignores further ones.
const peersMax = 1024

// peers are the other nodes, each with the stream for this node's requests.
type peers struct {
	host *Host

	mu    sync.RWMutex // guards known and its values
	known map[raft.NodeID]*peer
}

type peer struct {
	fixed  bool    // the address is from Options.Peers
	boot   uint64  // of the process that has told the address
	stream *stream // nil: not connected
}

// open begins to connect to Options.Peers.
func (ps *peers) open(h *Host) error {
	ps.host, ps.known = h, make(map[raft.NodeID]*peer)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for node, addr := range h.options.Peers {
		if node == h.options.Self {
			continue
		}
		if err := ps.setLocked(node, addr); err != nil {
			return err
		}
		ps.known[node].fixed = true
	}
	return nil
}

// learn records an address that a process has told, itself or through gossip. Options.Peers and later
// processes count more.
func (ps *peers) learn(node raft.NodeID, addr string, boot uint64) {
	if node == ps.host.options.Self || checkNode(node) != nil || checkAddr(addr) != nil {
		return
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.known[node]; p == nil && len(ps.known) >= peersMax || p != nil && (p.fixed || p.boot >= boot) {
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
		ps.known[node] = new(peer)
		ps.host.life.spawn(func() { ps.keep(node) })
	}
	return nil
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

// keep runs one stream to a node after another, until the host ends. So the node learns this one's
// address also after a restart. The transport logs why a node refuses this one.
func (ps *peers) keep(node raft.NodeID) {
	pauses := backoff.Backoff{First: 10 * time.Millisecond, Most: time.Second}
	for failures := 0; ; failures++ {
		if accepted := ps.run(node); accepted {
			failures = 0
		}
		if tick.Sleep(ps.host.life.ctx, pauses.Wait(failures)) != nil {
			return
		}
	}
}

// run runs one stream until it breaks.
func (ps *peers) run(node raft.NodeID) (accepted bool) {
	ctx, cancel := context.WithCancel(ps.host.life.ctx)
	defer cancel()
	opened, err := ps.connect(ctx, node)
	if err != nil || ps.host.followDecisions(ctx, node, cancel) != nil {
		return false
	}
	s := &stream{out: newOutbox[request](), waiting: make(map[uint64]chan<- answer)}
	ps.setStream(node, s)
	var sending sync.WaitGroup
	sending.Go(func() {
		defer cancel()
		_ = s.out.drain(ctx, opened) // the receiving side gets the reason too
	})
	err = s.receiveAll(opened)
	cancel()
	ps.setStream(node, nil)
	s.end(failure(statusUnknown, fmt.Errorf("the connection to node %d broke: %w", node, err)))
	sending.Wait()
	return true
}

// connect waits until it reaches a node, and that has accepted a stream.
func (ps *peers) connect(ctx context.Context, node raft.NodeID) (messages, error) {
	opened, err := ps.dial(ctx, node, service().Streams[0])
	if err == nil {
		_, err = receive(opened)
	}
	return opened, err
}

// dial waits until it reaches a node, and opens a stream.
func (ps *peers) dial(ctx context.Context, node raft.NodeID, kind grpc.StreamDesc) (messages, error) {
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
		keyAddr, h.options.Addr)
	return conn.NewStream(ctx, &kind, "/"+serviceName+"/"+kind.StreamName, grpc.WaitForReady(true))
}

// stream carries this node's requests to another node.
type stream struct {
	out *outbox[request]

	mu      sync.Mutex               // guards all below
	lastID  uint64                   // of a request
	waiting map[uint64]chan<- answer // nil: the stream has ended
}

// send queues a request, and returns its id, or 0 if the stream is full or has ended. answers must have
// room for the answer.
func (s *stream) send(r request, answers chan<- answer) (id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastID++
	r.id = s.lastID
	if s.waiting == nil || !s.out.push(r) {
		return 0
	}
	s.waiting[r.id] = answers
	return r.id
}

// take stops waiting for a request. It returns the channel for its answer, or nil if none waits.
func (s *stream) take(id uint64) chan<- answer {
	s.mu.Lock()
	defer s.mu.Unlock()
	answers := s.waiting[id]
	delete(s.waiting, id)
	return answers
}

// receiveAll delivers answers until the stream breaks.
func (s *stream) receiveAll(from messages) error {
	for {
		message, err := receive(from)
		if err != nil {
			return err
		}
		err = eachAnswer(message, func(a answer) {
			if answers := s.take(a.id); answers != nil {
				answers <- a
			}
		})
		if err != nil {
			return err
		}
	}
}

// end gives all waiting requests the same answer.
func (s *stream) end(a answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, answers := range s.waiting {
		answers <- a
	}
	s.waiting = nil
}
