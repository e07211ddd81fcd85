package pubsub

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// nodes are the other nodes that the shard map names.
type nodes struct {
	current atomic.Pointer[peerSet]

	mu     sync.Mutex // guards the change to another map
	byID   map[raft.NodeID]*peer
	closed bool
}

// peerSet has the peers of a map.
type peerSet struct {
	of    *shardmap.Map
	peers []*peer
}

// peers returns the other nodes.
func (h *Hub) peers() []*peer {
	m := h.options.Map()
	if m == nil {
		return nil
	}
	if set := h.nodes.current.Load(); set != nil && set.of == m {
		return set.peers
	}
	return h.follow(m)
}

// follow changes to a new map: it begins with nodes that are new, and ends with those that are gone.
func (h *Hub) follow(m *shardmap.Map) []*peer {
	n := &h.nodes
	n.mu.Lock()
	defer n.mu.Unlock()
	if set := n.current.Load(); n.closed || set != nil && set.of.Revision > m.Revision {
		return set.list()
	}
	_, self := h.options.Identity()
	if self == 0 {
		return nil
	}
	set, before := &peerSet{of: m}, n.byID
	n.byID = make(map[raft.NodeID]*peer, len(m.Nodes))
	for _, node := range m.Nodes {
		if node.ID == self || node.State == shardmap.NodeRemoved {
			continue
		}
		p := before[node.ID]
		if p == nil {
			p = h.startPeer(node.ID)
		}
		delete(before, node.ID)
		n.byID[node.ID] = p
		set.peers = append(set.peers, p)
	}
	for _, gone := range before {
		gone.end()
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
	ctx, end := context.WithCancel(h.ctx)
	p := newPeer(h, id, end)
	h.running.Go(func() { p.run(ctx) })
	return p
}

// close ends all peers, and lets no others begin.
func (n *nodes) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, p := range n.byID {
		p.end()
	}
	n.current.Store(nil)
}
