package transport

import "github.com/flotilla-kv/flotilla/raft"

// TellFinder immediately tells the peers whether this node's finder port is open, at which Redis clients learn the nodes.
func (t *Transport) TellFinder(open bool) {
	t.finder.Store(open)
	if peers := t.peers.Load(); peers != nil {
		for _, p := range *peers {
			signal(p.kick)
		}
	}
}

// Finder returns what a peer has last told; see TellFinder. Earlier versions tell nothing.
func (t *Transport) Finder(node raft.NodeID) bool {
	if t.peers.Load() == nil {
		return false
	}
	p := t.peer(node)
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.finder
}
