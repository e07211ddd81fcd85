package transport

import (
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	background "github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file has what only Flotilla's own nodes need. None of it is a part of the API. Options and Transport embed it
// through unexported types, which keeps it out of their documentation.
//
// Besides liveness, the pings of a node say how full its disk is, and whether its finder port is open. A large cluster
// cannot afford pings between all nodes, so one node, the watcher, pings all others slowly, and sends them the list of
// those that serve clients. The others tell the watcher which of their peers are silent, and it pings those quickly.

// nodeOptions is a part of Options.
type nodeOptions struct {
	// Levels holds the feature levels that the node supports and requires. The
	// default is the levels that this build has before an operator has finished an
	// upgrade.
	Levels *protocol.Levels
	// IsSnapshotHeld, if set, reports whether the sender holds the snapshot for a replica of this node. Such a transfer
	// does not count against Limits.SnapshotReceivesMax. It must not block.
	IsSnapshotHeld func(raft.ReplicaKey) bool
	// Pacer, if set, exchanges the signals about background work with its peers, by way of the pings.
	Pacer *background.Pacer
}

// nodeView is a part of Transport.
type nodeView struct{ ForNode nodeTransport }

// nodeTransport is a Transport with further methods.
type nodeTransport struct{ *Transport }

// WatchAll sets whether this node is the cluster's watcher. The watcher also pings the peers that are not its partners,
// at a tenth of the rate, and tells all peers which nodes serve; see Serves. A cluster should have one watcher.
func (t nodeTransport) WatchAll(isWatcher bool) {
	t.updatePolicy(func(c *pingPolicy) { c.isWatcher = isWatcher })
}

// Serves reports whether a peer serves clients: it is up, has its finder port
// open and is not about to stop. If this node does not ping the peer, the
// answer comes from the watcher's serving list. If no watcher is up in that case,
// the result current is false, and the answer may be arbitrarily stale.
func (t nodeTransport) Serves(node raft.NodeID) (serves, current bool) {
	p := t.peer(node)
	if p == nil {
		return false, true
	}
	t.policy.mu.Lock()
	defer t.policy.mu.Unlock()
	return t.policy.servesLocked(p)
}

// TellFinder immediately tells the peers whether this node's finder port is open. Redis clients use that port to
// discover the nodes of the cluster.
func (t nodeTransport) TellFinder(open bool) {
	t.finderOpen.Store(open)
	for _, p := range *t.peers.Load() {
		wakeup.Send(p.pingNow)
	}
}

// TellDiskFull sets how full this node's disk is, for its pings to report.
// Level 0 means that there is enough space, and higher levels mean less space.
// Peers that are added later do not get the level, so call this method
// regularly.
func (t nodeTransport) TellDiskFull(level uint32) {
	for _, p := range *t.peers.Load() {
		p.mu.Lock()
		p.link.selfDiskFull = level
		p.mu.Unlock()
	}
}

// DiskFull returns how full a node's disk is according to its last ping; see
// TellDiskFull. It returns 0 if the node has not reported that.
func (t nodeTransport) DiskFull(node raft.NodeID) uint32 {
	p := t.peer(node)
	if p == nil {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.diskFull
}

// CountAgainstSnapshots counts bytes that were sent without waiting, such as the entries that follow a snapshot.
// Snapshots wait in their place, but keep at least a tenth of the rate.
func (t nodeTransport) CountAgainstSnapshots(bytes int) {
	t.snapshotsOut.rate.charge(t.opts.Clock(), bytes)
}
