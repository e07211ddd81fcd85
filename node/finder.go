package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/redis/resp"
	"github.com/flotilla-kv/flotilla/node/internal/readiness"
	"github.com/flotilla-kv/flotilla/node/internal/redisbackend"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// serveFinder opens the finder port, at which clients for Redis Cluster and Sentinel discover the nodes. It
// does so as soon as the node knows the ports of the other nodes, and serves the port until the Redis port
// closes. The operator has not chosen its number, so another program may be using it. The node then runs without it.
func (n *Node) serveFinder(ctx context.Context, hasRestarted bool) {
	base := redisbackend.Peers{View: n.view, Pings: n.transport.ForNode, GossipKnows: n.gossip.Knows, IsStopping: n.life.stopping.Load}
	var peers resp.Peers = base
	if hasRestarted {
		peers = redisbackend.RestartedPeers{Peers: base}
	}
	isRegistered := func() bool {
		m := servingMaps{n.ctrl.Maps()}.Current() // The Redis port sees no other map.
		return m != nil && slices.ContainsFunc(m.Nodes, func(node shardmap.Node) bool { return node.ID == peers.Self() })
	}
	// Open no finder port if the system has chosen the Redis port (port 0). The finder port's number follows from it, and
	// may belong to another program.
	if n.listeners.ports[respIndex].Opens.Port() == 0 || readiness.PollUntil(ctx, isRegistered) != nil {
		n.servers.finderKnown.Store(true)
		return
	}
	listener, err := n.listeners.listenFinder(ctx, n.ctrl.Maps().Current())
	n.transport.ForNode.TellFinder(err == nil)
	n.servers.finderKnown.Store(true)
	if err == nil {
		err = n.servers.resp.ServeFinder(n.security.RespListener(n.delayUntilUsersFetched(listener), n.options.RespPassword), peers)
		n.transport.ForNode.TellFinder(false /* the port is closed again */)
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
