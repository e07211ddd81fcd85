package transport

import "github.com/flotilla-kv/flotilla/raft"

// TellDiskFull sets the disk fullness level that this node reports in its pings. 0 means that there is enough space,
// and higher levels mean less space. Peers that are added later do not get the level, so call it regularly.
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

// DiskFull returns the level that a node last reported; see TellDiskFull. It returns 0 if the node has reported none,
// which is the case for earlier versions.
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
