package pubsub

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// nodes tracks a peer for each other node in the shard map.
type nodes struct {
	current atomic.Pointer[peerSet]

	// mu guards the fields below, and serializes updates of current.
	mu     sync.Mutex
	byID   map[raft.NodeID]*peer
	closed bool
}

// peerSet holds the peers for one version of the shard map.
type peerSet struct {
	shardMap *shardmap.Map
	peers    []*peer
}

// peers returns the other nodes.
func (h *Hub) peers() []*peer {
	m := h.options.Map()
	if m == nil {
		return nil
	}
	if set := h.nodes.current.Load(); set != nil && set.shardMap == m {
		return set.peers
	}
	return h.updatePeers(m)
}

// updatePeers switches to a new shard map. It starts peers for new nodes, and stops the peers of removed nodes.
func (h *Hub) updatePeers(m *shardmap.Map) []*peer {
	n := &h.nodes
	n.mu.Lock()
	defer n.mu.Unlock()
	current := n.current.Load()
	isOutdated := current != nil && current.shardMap.Revision > m.Revision
	if n.closed || isOutdated {
		return current.list()
	}
	_, self := h.options.Identity()
	if self == 0 {
		return nil
	}
	set := &peerSet{shardMap: m}
	oldPeers := n.byID
	n.byID = make(map[raft.NodeID]*peer, len(m.Nodes))
	for _, node := range m.Nodes {
		if node.ID == self || node.State == shardmap.NodeRemoved {
			continue
		}
		p := oldPeers[node.ID]
		if p == nil {
			p = h.startPeer(node.ID)
		}
		delete(oldPeers, node.ID)
		n.byID[node.ID] = p
		set.peers = append(set.peers, p)
	}
	for _, removed := range oldPeers {
		removed.stop()
	}
	n.current.Store(set)
	return set.peers
}

func (s *peerSet) list() []*peer {
	if s == nil {
		return nil
	}
	return s.peers
}

// startPeer starts the goroutine for a node.
func (h *Hub) startPeer(id raft.NodeID) *peer {
	ctx, cancel := context.WithCancel(h.ctx)
	p := newPeer(h, id, cancel)
	h.goroutines.Go(func() { p.run(ctx) })
	return p
}

// close stops all peers, and prevents new ones from starting.
func (n *nodes) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, p := range n.byID {
		p.stop()
	}
	n.current.Store(nil)
}
