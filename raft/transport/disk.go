package transport

import "github.com/flotilla-kv/flotilla/raft"

// TellDiskFull sets how full this node's disk is, for its pings to report.
// Level 0 means that there is enough space, and higher levels mean less space.
// Peers that are added later do not get the level, so call this method
// regularly.
func (t *Transport) TellDiskFull(level uint32) {
	peers := t.peers.Load()
	if peers == nil {
		// The transport has not started.
		return
	}
	for _, p := range *peers {
		p.mu.Lock()
		p.link.selfDiskFull = level
		p.mu.Unlock()
	}
}

// DiskFull returns how full a node's disk is according to its last ping; see
// TellDiskFull. It returns 0 if the node has not reported that, as nodes of
// earlier versions never do.
func (t *Transport) DiskFull(node raft.NodeID) uint32 {
	if t.peers.Load() == nil {
		return 0
	}
	p := t.peer(node)
	if p == nil {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.diskFull
}
