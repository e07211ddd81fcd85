package gossip

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/flotilla-kv/flotilla/raft"
)

// A node that stops for a fatal error tells the others why, so that they can tell an operator.

// Cause says why a node has stopped. Gossip does not interpret it.
type Cause uint8

const (
	// failuresMax limits the failures that a node remembers. It ignores those of further nodes.
	failuresMax = 1024
	// announceTimeout limits how long a failing node looks up the addresses of others.
	announceTimeout = 200 * time.Millisecond
	// failureFixedBytes is the size of an encoded failure without its cluster ID.
	failureFixedBytes = 1 + 1 + 8 + 8
)

// failure is the last message of a process.
type failure struct {
	cause     Cause
	node      raft.NodeID
	boot      uint64
	clusterID string
}

func (f failure) encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte{kindFailure, byte(f.cause)}, uint64(f.node))
	return append(binary.BigEndian.AppendUint64(b, f.boot), f.clusterID...)
}

// decodeFailure returns false if the message is not a failure.
func decodeFailure(b []byte) (failure, bool) {
	if len(b) <= failureFixedBytes || b[0] != kindFailure {
		return failure{}, false
	}
	return failure{Cause(b[1]), raft.NodeID(binary.BigEndian.Uint64(b[2:])), binary.BigEndian.Uint64(b[10:]), string(b[failureFixedBytes:])}, true
}

// AnnounceFailure tells the other nodes why this one is about to stop. It sends one packet to each, because a broadcast
// would be too slow, and does not wait for an answer. A node that has found no members yet uses Options.Remembered.
func (g *Gossip) AnnounceFailure(cause Cause) {
	g.mu.Lock()
	own := g.memberTable.own
	g.mu.Unlock()
	message := failure{cause, own.Node, own.Boot, own.ClusterID}.encode()
	send := func(addr string) {
		if err := g.list.SendToAddress(memberlist.Address{Addr: addr}, message); err != nil {
			g.logger.Debug("gossip could not tell a node why this one stops", "address", addr, "error", err)
		}
	}
	members := g.Members()
	for _, m := range members {
		send(m.GossipAddr)
	}
	if len(members) > 0 || g.options.Remembered == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), announceTimeout)
	defer cancel()
	for _, remembered := range g.options.Remembered() {
		addrs, _ := g.resolve(ctx, remembered) // Another node may hear it instead.
		for _, addr := range addrs {
			send(addr)
		}
	}
}

// Failures returns why nodes of this cluster have stopped, if they have announced that and have not started since.
func (g *Gossip) Failures() map[raft.NodeID]Cause {
	g.mu.Lock()
	defer g.mu.Unlock()
	causes := make(map[raft.NodeID]Cause)
	for node, f := range g.memberTable.failures {
		causes[node] = f.cause
	}
	return causes
}

// noteFailure records the failure of a node of this cluster, unless that node is known to have started again.
func (r *memberTable) noteFailure(f failure) {
	old, isKnown := r.failures[f.node]
	isFull := !isKnown && len(r.failures) >= failuresMax
	if f.clusterID != r.own.ClusterID || f.boot < old.boot || isFull {
		return
	}
	r.failures[f.node] = f
	for _, m := range r.members {
		r.forgetFailure(m.Meta)
	}
}

// forgetFailure forgets the failure of an earlier process of a member.
func (r *memberTable) forgetFailure(m Meta) {
	if f, isKnown := r.failures[m.Node]; isKnown && f.clusterID == m.ClusterID && f.boot < m.Boot {
		delete(r.failures, m.Node)
	}
}
