package transport

import (
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// TellFinder immediately tells the peers whether this node's finder port is open. Redis clients use that port to
// discover the nodes of the cluster.
func (t *Transport) TellFinder(open bool) {
	t.finderOpen.Store(open)
	if peers := t.peers.Load(); peers != nil {
		for _, p := range *peers {
			wakeup.Send(p.pingNow)
		}
	}
}

// Finder reports whether a peer's finder port was open according to its last
// ping. It returns false for a peer of an earlier version, which does not
// report this.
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
	return p.link.finderOpen
}
