package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/resp"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// serveFinder opens the finder port, at which clients for Redis Cluster and Sentinel discover the nodes. It
// does so as soon as the node knows the ports of the other nodes, and serves the port until the Redis port
// closes. Releases before 0.3.0 have no finder port, so another program may be using its number. The node
// then runs without it, so that no upgrade fails.
func (n *Node) serveFinder(ctx context.Context, hasRestarted bool) {
	var peers resp.Peers = finderPeers{n}
	if hasRestarted {
		peers = restartedPeers{finderPeers{n}}
	}
	isRegistered := func() bool {
		m := n.ctrl.Maps().Current()
		return m != nil && slices.ContainsFunc(m.Nodes, func(node shardmap.Node) bool { return node.ID == peers.Self() })
	}
	// Open no finder port if the system has chosen the Redis port (port 0). The finder port's number follows from it, and
	// may belong to another program.
	if n.listeners.ports[respIndex].Opens.Port() == 0 || pollUntil(ctx, isRegistered) != nil {
		n.servers.finderKnown.Store(true)
		return
	}
	listener, err := n.listeners.listenFinder(ctx, n.ctrl.Maps().Current())
	n.transport.TellFinder(err == nil)
	n.servers.finderKnown.Store(true)
	if err == nil {
		err = n.servers.resp.ServeFinder(n.security.respListener(n.delayUntilUsersFetched(listener), n.options.RespPassword), peers)
		n.transport.TellFinder(false /* the port is closed again */)
	}
	if err != nil && ctx.Err() == nil {
		n.logger.Warn("the finder port is closed, so clients for Redis Cluster and Sentinel do not use this node", "error", err)
	}
}

// listenFinder opens the finder port, unless a node of the map has that address. That node
// may be down now, but need the address later.
func (l *listeners) listenFinder(ctx context.Context, m *shardmap.Map) (net.Listener, error) {
	port := l.ports[respIndex]
	number := int(port.Opens.Port()) + resp.FinderOffset
	if number > math.MaxUint16 {
		return nil, errors.New("the Redis port is too high: the finder port is 2 above it")
	}
	port.Opens = netip.AddrPortFrom(port.Opens.Addr(), uint16(number))
	addr := withPortOf(l.hosts[respIndex], port.Opens.String())
	for _, other := range m.Nodes {
		if other.State != shardmap.NodeRemoved && slices.Contains([]string{other.Addr, other.GossipAddr, other.RespAddr, other.HTTPAddr}, addr) {
			return nil, fmt.Errorf("%s is a port of node %s", addr, other.Name)
		}
	}
	return l.listen(ctx, "tcp", port.listenAddr())
}

// finderPeers implements resp.Peers.
type finderPeers struct{ node *Node }

// Self implements resp.Peers.
func (p finderPeers) Self() raft.NodeID {
	id, _ := p.node.ctrl.Identity()
	return id.Node
}

// Serves reports whether a node has an open finder port and takes clients. It implements resp.Peers.
func (p finderPeers) Serves(id raft.NodeID) bool {
	if id == p.Self() {
		return !p.node.life.stopping.Load()
	}
	serves, isCurrent := p.node.transport.Serves(id)
	return serves && (isCurrent || p.node.gossip.knows(id)) // If the transport's answer is stale, also ask gossip. It is slower, but needs no config group.
}

// Alone reports whether this node reaches no other node. It implements resp.Peers.
func (p finderPeers) Alone() bool { return p.node.view.IsAlone() }

// restartedPeers implements resp.Peers at a node that has run before.
type restartedPeers struct{ finderPeers }

// Uptime returns for how long a node has been running, or 0 if it sends this node no pings. Its boot number is the time of
// its start by its own clock.
func (p restartedPeers) Uptime(id raft.NodeID) time.Duration {
	boot, hasBoot := p.node.transport.Boot(id)
	nowMs, hasClock := p.node.transport.Clock(id)
	if !hasBoot || !hasClock {
		return 0
	}
	return time.UnixMilli(nowMs).Sub(time.Unix(0, int64(boot)))
}
