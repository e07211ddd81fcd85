package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// Memory is a network for simulations. Its nodes have the main methods of a Transport. It has no
// sockets, goroutines or clock of its own, so its behaviour depends only on the calls, the given
// clock and the given random source. It encodes messages as the real transport does, and uses the
// same liveness rules. A Memory and its nodes are not safe for concurrent use.
type Memory struct {
	now    func() time.Time
	rand   *rand.Rand
	timing Timing

	// nodes lists the running nodes, sorted by id.
	nodes []*MemoryNode
	// faults is keyed by sender and receiver.
	faults map[[2]raft.NodeID]Faults
	// packets holds the packets in transit, sorted by due time and then by number.
	packets    []packet
	lastNumber uint64
	dropped    uint64
}

// Faults describes the faults to inject into the traffic from one node to another.
type Faults struct {
	// Cut silently drops all traffic.
	Cut bool
	// Drop and Duplicate are probabilities that apply to each batch and ping.
	Drop, Duplicate    float64
	DelayMin, DelayMax time.Duration
	// Reorder lets batches overtake each other. In the real transport, this happens only between a broken stream and
	// its successor.
	Reorder bool
}

// packet is a batch or a ping in transit.
type packet struct {
	due      time.Time
	number   uint64
	from, to raft.NodeID
	// boots holds the boot numbers of the sender and the receiver. If either restarts, the packet is lost.
	boots [2]uint64
	// A packet holds either an encoded RaftBatch or an encoded LivenessPing.
	batch []byte
	ping  []byte
}

// packetsMax limits the packets in transit from one node to another. Beyond it the oldest are lost.
const packetsMax = 4096

// MemoryNode is a node's transport in a Memory.
type MemoryNode struct {
	net     *Memory
	id      Identity
	handler Handler
	// peers is sorted by id.
	peers    []*peer
	lastPing time.Time
	skew     time.Duration
	encoder  batchEncoder
}

// NewMemory returns a network without nodes. Zero fields of timing stand for their defaults.
func NewMemory(now func() time.Time, random *rand.Rand, timing Timing) *Memory {
	return &Memory{now: now, rand: random, timing: timing.withDefaults(), faults: make(map[[2]raft.NodeID]Faults)}
}

// Join adds a node and makes it a peer of all others. It replaces an earlier process with the same
// id. The node sends and receives nothing before Start.
func (m *Memory) Join(id Identity) *MemoryNode {
	m.Crash(id.Self)
	n := &MemoryNode{net: m, id: id}
	for _, other := range m.nodes {
		other.addPeer(id.Self)
		n.addPeer(other.id.Self)
	}
	m.nodes = append(m.nodes, n)
	slices.SortFunc(m.nodes, func(a, b *MemoryNode) int { return cmp.Compare(a.id.Self, b.id.Self) })
	return n
}

// Crash ends a node's process. The nodes that it can reach see a reset connection.
func (m *Memory) Crash(node raft.NodeID) {
	index := slices.IndexFunc(m.nodes, func(n *MemoryNode) bool { return n.id.Self == node })
	if index < 0 {
		return
	}
	m.nodes = slices.Delete(m.nodes, index, index+1)
	m.packets = slices.DeleteFunc(m.packets, func(p packet) bool { return p.from == node || p.to == node })
	for _, n := range m.nodes {
		if p := n.peer(node); p != nil && !m.faults[[2]raft.NodeID{node, n.id.Self}].Cut {
			p.markBroken()
			n.notify(p)
		}
	}
}

// SetFaults sets the faults of the traffic from one node to another.
func (m *Memory) SetFaults(from, to raft.NodeID, f Faults) {
	m.faults[[2]raft.NodeID{from, to}] = f
}

// Partition cuts the traffic between nodes on different sides, in both directions, and restores it
// between nodes on the same side. A node that is on no side is isolated.
func (m *Memory) Partition(sides ...[]raft.NodeID) {
	for _, a := range m.nodes {
		for _, b := range m.nodes {
			onSameSide := slices.ContainsFunc(sides, func(side []raft.NodeID) bool {
				return slices.Contains(side, a.id.Self) && slices.Contains(side, b.id.Self)
			})
			pair := [2]raft.NodeID{a.id.Self, b.id.Self}
			f := m.faults[pair]
			f.Cut = !onSameSide
			m.faults[pair] = f
		}
	}
}

// Heal removes all faults.
func (m *Memory) Heal() { clear(m.faults) }

// Dropped returns how many batches and pings were lost so far.
func (m *Memory) Dropped() uint64 { return m.dropped }

// Next returns the time at which the next ping or packet is due. Turn must be
// called by then.
func (m *Memory) Next() time.Time {
	next := m.now().Add(m.timing.PingInterval)
	for _, n := range m.nodes {
		if due := n.lastPing.Add(m.timing.PingInterval); n.handler != nil && due.Before(next) {
			next = due
		}
	}
	if len(m.packets) > 0 && m.packets[0].due.Before(next) {
		next = m.packets[0].due
	}
	return next
}

// Turn does what is due now: it sends pings, delivers packets and marks silent peers as down. It returns how many Raft
// messages it has delivered.
func (m *Memory) Turn() (delivered int) {
	now := m.now()
	for _, n := range slices.Clone(m.nodes) {
		if n.handler != nil && now.Sub(n.lastPing) >= m.timing.PingInterval {
			n.ping(now)
		}
	}
	for len(m.packets) > 0 && !m.packets[0].due.After(now) {
		p := m.packets[0]
		m.packets = slices.Delete(m.packets, 0, 1)
		delivered += m.deliver(now, p)
	}
	for _, n := range slices.Clone(m.nodes) {
		for _, p := range n.peers {
			if p.checkLiveness(now, m.timing.SuspectAfter, true /* mayExpire */).wentDown {
				n.notify(p)
			}
		}
	}
	return delivered
}

func (m *Memory) node(id raft.NodeID) *MemoryNode {
	index, ok := slices.BinarySearchFunc(m.nodes, id, func(n *MemoryNode, id raft.NodeID) int { return cmp.Compare(n.id.Self, id) })
	if !ok {
		return nil
	}
	return m.nodes[index]
}

// post sends a packet, subject to the configured faults.
func (m *Memory) post(p packet) {
	receiver := m.node(p.to)
	f := m.faults[[2]raft.NodeID{p.from, p.to}]
	if receiver == nil || f.Cut || (f.Drop > 0 && m.rand.Float64() < f.Drop) {
		m.dropped++
		return
	}
	p.boots = [2]uint64{m.node(p.from).id.Boot, receiver.id.Boot}
	copies := 1
	if f.Duplicate > 0 && m.rand.Float64() < f.Duplicate {
		copies = 2
	}
	for range copies {
		p.due = m.now().Add(f.DelayMin)
		if f.DelayMax > f.DelayMin {
			p.due = p.due.Add(time.Duration(m.rand.Int64N(int64(f.DelayMax - f.DelayMin))))
		}
		m.enqueue(p, f.Reorder)
	}
}

// enqueue inserts p in the order of delivery. Unless reorder is true, p does not overtake earlier packets between the
// same two nodes.
func (m *Memory) enqueue(p packet, reorder bool) {
	m.lastNumber++
	p.number = m.lastNumber
	inTransit, oldest := 0, -1
	for i := range m.packets {
		if q := &m.packets[i]; q.from == p.from && q.to == p.to {
			inTransit++
			if oldest < 0 {
				oldest = i
			}
			if !reorder && q.due.After(p.due) {
				p.due = q.due
			}
		}
	}
	if inTransit >= packetsMax {
		m.packets = slices.Delete(m.packets, oldest, oldest+1)
		m.dropped++
	}
	index, _ := slices.BinarySearchFunc(m.packets, p, func(a, b packet) int {
		return cmp.Or(a.due.Compare(b.due), cmp.Compare(a.number, b.number))
	})
	m.packets = slices.Insert(m.packets, index, p)
}

// deliver passes a packet to the receiver, unless the traffic has been cut since it was sent, or either
// node has restarted. It returns the number of Raft messages delivered.
func (m *Memory) deliver(now time.Time, p packet) int {
	from, to := m.node(p.from), m.node(p.to)
	if from == nil || to == nil || to.handler == nil || p.boots != [2]uint64{from.id.Boot, to.id.Boot} ||
		m.faults[[2]raft.NodeID{p.from, p.to}].Cut {
		m.dropped++
		return 0
	}
	if p.ping != nil {
		to.handlePing(now, from, p.ping)
		return 0
	}
	batch := new(flotillav1.RaftBatch)
	if err := proto.Unmarshal(p.batch, batch); err != nil {
		// This package encoded the batch, so an error is a bug.
		panic(fmt.Sprintf("a batch of node %d does not decode: %v", p.from, err))
	}
	ms, _, _ := decodeBatch(batch, nil)
	if len(ms) > 0 {
		to.handler.HandleMessages(p.from, ms)
	}
	return len(ms)
}

// Start sets the handler, and begins to send and receive.
func (n *MemoryNode) Start(h Handler) { n.handler = h }

// SetSkew sets how far the node's clock is ahead of the network's clock.
func (n *MemoryNode) SetSkew(d time.Duration) { n.skew = d }

func (n *MemoryNode) addPeer(id raft.NodeID) {
	if n.peer(id) != nil {
		return
	}
	p := newPeer(id, n.id, new(Options))
	p.setWantedPace(time.Time{}, paceQuick)
	n.peers = append(n.peers, p)
	slices.SortFunc(n.peers, func(a, b *peer) int { return cmp.Compare(a.id, b.id) })
}

func (n *MemoryNode) peer(id raft.NodeID) *peer {
	index, ok := slices.BinarySearchFunc(n.peers, id, func(p *peer, id raft.NodeID) int { return cmp.Compare(p.id, id) })
	if !ok {
		return nil
	}
	return n.peers[index]
}

func (n *MemoryNode) ping(now time.Time) {
	n.lastPing = now
	if isStuck(n.handler) {
		return
	}
	for _, p := range n.peers {
		out, _ := p.nextPing(now, now.Add(n.skew).UnixMilli())
		n.net.post(packet{from: n.id.Self, to: p.id, ping: marshal(encodePing(nil, out))})
	}
}

func (n *MemoryNode) handlePing(now time.Time, from *MemoryNode, wire []byte) {
	in := new(flotillav1.LivenessPing)
	if err := proto.Unmarshal(wire, in); err != nil {
		// This package encoded the ping, so an error is a bug.
		panic(fmt.Sprintf("a ping of node %d does not decode: %v", from.id.Self, err))
	}
	if p := n.peer(from.id.Self); p != nil && p.handlePing(now, decodePing(from.id.Boot, in), n.net.timing.SuspectAfter) {
		n.notify(p)
	}
}

func marshal(m proto.Message) []byte {
	wire, err := proto.Marshal(m)
	if err != nil {
		// Only a string with invalid UTF-8 could cause an error.
		panic(fmt.Sprintf("%T does not encode: %v", m, err))
	}
	return wire
}

func (n *MemoryNode) notify(p *peer) {
	down, up, boot := p.changes()
	if n.handler == nil {
		return
	}
	if down {
		n.handler.PeerDown(p.id)
	}
	if up {
		n.handler.PeerUp(p.id, boot)
	}
}

// Send sends messages as one batch.
func (n *MemoryNode) Send(to raft.NodeID, ms []raft.Message) {
	if n.net.node(n.id.Self) != n || n.peer(to) == nil || len(ms) == 0 {
		return
	}
	n.net.post(packet{from: n.id.Self, to: to, batch: marshal(n.encoder.encode(nil, ms))})
	n.encoder.release()
}

// SendSnapshot calls the receiver's handler, which reads directly from the
// function nextChunk. The faults Cut and Drop break the transfer. The errors
// are those of Transport.SendSnapshot.
func (n *MemoryNode) SendSnapshot(ctx context.Context, to raft.NodeID, h SnapshotHeader, nextChunk func() ([]byte, error)) error {
	target := n.net.node(to)
	if n.peer(to) == nil {
		return ErrUnknownPeer
	}
	header, err := decodeHeader(h.encode())
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSnapshotDamaged, err)
	}
	isBroken := func() bool {
		f := n.net.faults[[2]raft.NodeID{n.id.Self, to}]
		isGone := target == nil || target.handler == nil || n.net.node(to) != target || n.net.node(n.id.Self) != n
		return isGone || f.Cut || (f.Drop > 0 && n.net.rand.Float64() < f.Drop)
	}
	sawEOF := false
	if isBroken() {
		return ErrSnapshotBroken
	}
	// readErr is the error that ended the receiver's reading, if any.
	var readErr error
	err = target.handler.HandleSnapshot(ctx, n.id.Self, header, func() ([]byte, error) {
		readErr = ctx.Err()
		if readErr == nil && isBroken() {
			readErr = ErrSnapshotBroken
		}
		if readErr != nil {
			return nil, readErr
		}
		data, err := nextChunk()
		sawEOF = errors.Is(err, io.EOF)
		if err != nil && !sawEOF {
			readErr = err
		}
		return slices.Clone(data), err
	})
	switch {
	case readErr != nil:
		return readErr
	case err != nil:
		return fmt.Errorf("%w: %s", ErrSnapshotRefused, err)
	case !sawEOF:
		return fmt.Errorf("%w: the handler did not read the whole snapshot", ErrSnapshotRefused)
	}
	return nil
}

// Alive reports whether a node is up; see Transport.Alive.
func (n *MemoryNode) Alive(node raft.NodeID) bool {
	if p := n.peer(node); p != nil {
		return p.isUp()
	}
	return node == n.id.Self
}

// Leaving is always false: the nodes of a Memory do not announce that they stop.
func (n *MemoryNode) Leaving(raft.NodeID) bool { return false }

// Boot returns the boot number in the last ping of a node, or false if none has arrived.
func (n *MemoryNode) Boot(node raft.NodeID) (uint64, bool) {
	if node == n.id.Self {
		return n.id.Boot, true
	}
	l, _ := n.Liveness(node)
	return l.Boot, l.Boot != 0
}

// Liveness returns what is known about a peer's liveness, or false if the node is not a peer.
func (n *MemoryNode) Liveness(node raft.NodeID) (PeerLiveness, bool) {
	if p := n.peer(node); p != nil {
		return p.liveness(), true
	}
	return PeerLiveness{}, false
}

// Clock estimates a node's current wall clock in Unix milliseconds. ok is false if the node is not up.
func (n *MemoryNode) Clock(node raft.NodeID) (unixMs int64, ok bool) {
	now := n.net.now()
	if p := n.peer(node); p != nil {
		return p.clock(now)
	}
	return now.Add(n.skew).UnixMilli(), node == n.id.Self
}

// Clocks returns the clocks of this node and of the peers that are up.
func (n *MemoryNode) Clocks() []int64 {
	now := n.net.now()
	clocks := []int64{now.Add(n.skew).UnixMilli()}
	for _, p := range n.peers {
		if ms, ok := p.clock(now); ok {
			clocks = append(clocks, ms)
		}
	}
	return clocks
}
