package node

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// connector connects the node to other nodes, directly or through a third node.
type connector struct {
	*relay.Relay
	// relays holds direct connections to the nodes that may act as relays.
	relays *conns
}

// relaysPrepared is how many connections to relays are opened in advance. They save two round
// trips when a link breaks.
const relaysPrepared = 4

// openConnector opens the relay through which n.conns and the node's client dial. Its callbacks
// run only later, when n.ctrl is set.
func (n *Node) openConnector(files openfiles.Shares) {
	n.connector.relays = newConns(n.security.credentials(), append(n.env.dialOptions(), grpc.WithIdleTimeout(0)), nil)
	n.connector.Relay = relay.New(relay.Options{
		Identity: func() (string, raft.NodeID) {
			id, _ := n.ctrl.Identity()
			return id.ClusterID, id.Node
		},
		Map:        func() *shardmap.Map { return n.ctrl.Maps().Current() },
		Pings:      n.transport,
		Dial:       n.env.connect,
		Conn:       n.connector.relays.get,
		RelayedMax: files.Relayed,
		Logger:     n.logger,
	})
}

func (r *connector) close() {
	if r.Relay != nil {
		r.Relay.Close()
		r.relays.close()
	}
}

// peerUp switches the controllers' calls to a peer back to a direct connection, and
// prepares to use the peer as a relay.
func (n *Node) peerUp(id raft.NodeID) {
	if addr := n.view.Address(id); addr != "" {
		n.conns.renew(addr)
		n.connector.relays.prepare(addr, relaysPrepared)
	}
}

// peerDown closes the connections other than the transport's to a node that no longer
// responds. They have no heartbeats, so they would not notice the failure soon. Idle
// connections stay open for a while, because the node may only be slow.
func (n *Node) peerDown(id raft.NodeID) {
	if !n.transport.Silent(id) {
		return // The node has restarted, or is no longer pinged.
	}
	n.connector.PeerDown(id)
	delay := connTimeout + n.transport.Lateness()
	if n.connector.UsesRelay(id) {
		delay = 0
	}
	time.AfterFunc(delay, func() {
		if n.transport.Silent(id) {
			n.connector.relays.forget(n.view.Address(id))
		}
	})
}

// remoteDialer connects the node's client to other nodes.
type remoteDialer struct{ node *Node }

// Dial implements client.Dialer. The client resends requests whose connection breaks.
func (d remoteDialer) Dial(ctx context.Context, to client.Target, deliver func([]*flotillav1.Response, error)) (client.Conn, error) {
	ctx, cancel := d.prolong(ctx)
	defer cancel()
	route := d.node.connector.NewRoute(true /* ownerResends */)
	route.RequestsSent(1)
	defer route.RequestsEnded(1)
	conn, err := d.dialerOver(route).Dial(ctx, to, func(responses []*flotillav1.Response, err error) {
		route.RequestsEnded(len(responses))
		deliver(responses, err)
	})
	if err != nil {
		return nil, err
	}
	return routedConn{conn, route}, nil
}

// prolong extends the deadline of a connection attempt while nodes are slow for lack of
// CPU.
func (d remoteDialer) prolong(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, hasDeadline := ctx.Deadline()
	lateness := d.node.transport.Lateness()
	if !hasDeadline || lateness == 0 {
		return ctx, func() {}
	}
	prolonged, cancel := context.WithDeadline(d.node.life.ctx, deadline.Add(2*lateness))
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			cancel()
		}
	})
	return prolonged, func() { stop(); cancel() }
}

// routedConn tells its route how many responses are outstanding.
type routedConn struct {
	client.Conn
	route *relay.Route
}

// Send implements client.Conn.
func (c routedConn) Send(requests []*flotillav1.Request) error {
	c.route.RequestsSent(len(requests))
	return c.Conn.Send(requests)
}

// DialWatches implements client.WatchDialer.
func (d remoteDialer) DialWatches(to client.Target) (client.WatchConn, error) {
	return d.dialerOver(d.node.connector.NewWatchRoute()).DialWatches(to)
}

func (d remoteDialer) dialerOver(route *relay.Route) *client.GRPCDialer {
	options := append(d.node.env.dialOptions(), grpc.WithContextDialer(route.Dial), connectParams(handshakeMax))
	return &client.GRPCDialer{Credentials: d.node.security.credentials(), Options: options}
}
