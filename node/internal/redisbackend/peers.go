package redisbackend

import (
	"time"

	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Pings is the part of transport.Transport that knows what the other nodes say about themselves.
type Pings interface {
	Serves(raft.NodeID) (serves, current bool)
	Liveness(raft.NodeID) (transport.PeerLiveness, bool)
	Boot(raft.NodeID) (uint64, bool)
	Clock(raft.NodeID) (unixMs int64, ok bool)
}

// Peers implements resp.Peers.
type Peers struct {
	View  *clusterview.View
	Pings Pings
	// GossipKnows reports whether gossip considers a node alive.
	GossipKnows func(raft.NodeID) bool
	IsStopping  func() bool
}

// Self implements resp.Peers.
func (p Peers) Self() raft.NodeID { return p.View.Self() }

// Serves reports whether a node has an open finder port and takes clients. It implements resp.Peers.
func (p Peers) Serves(id raft.NodeID) bool {
	if id == p.Self() {
		return !p.IsStopping()
	}
	serves, isCurrent := p.Pings.Serves(id)
	return serves && (isCurrent || p.GossipKnows(id)) // If the transport's answer is stale, also ask gossip. It is slower, but needs no config group.
}

// Hangs reports whether a node has stopped answering without closing its connections. It implements resp.Peers.
func (p Peers) Hangs(id raft.NodeID) bool {
	liveness, _ := p.Pings.Liveness(id)
	return liveness.TimedOut
}

// Alone reports whether this node reaches no other node. It implements resp.Peers.
func (p Peers) Alone() bool { return p.View.IsAlone() }

// RestartedPeers implements resp.Peers at a node that has run before.
type RestartedPeers struct{ Peers }

// Uptime returns for how long a node has been running, or 0 if it sends this node no pings. Its boot number is the time of
// its start by its own clock.
func (p RestartedPeers) Uptime(id raft.NodeID) time.Duration {
	boot, hasBoot := p.Pings.Boot(id)
	nowMs, hasClock := p.Pings.Clock(id)
	if !hasBoot || !hasClock {
		return 0
	}
	return time.UnixMilli(nowMs).Sub(time.Unix(0, int64(boot)))
}
