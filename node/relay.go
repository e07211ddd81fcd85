package node

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// reach connects the node to other nodes, directly or through a third node.
type reach struct {
	*relay.Relay
	// relays holds direct connections to the nodes that may act as relays.
	relays *conns
}

// relaysReady is how many connections to relays are opened in advance. They save two round
// trips when a link breaks.
const relaysReady = 4

// openReach opens the relay through which n.conns and the node's client dial. Its callbacks
// run only later, when n.ctrl is set.
func (n *Node) openReach(files openFiles) {
	n.reach.relays = newConns(n.security.credentials(), append(n.env.dialOptions(), grpc.WithIdleTimeout(0)), nil)
	n.reach.Relay = relay.New(relay.Options{
		Identity: func() (string, raft.NodeID) {
			id, _ := n.ctrl.Identity()
			return id.ClusterID, id.Node
		},
		Map:        func() *shardmap.Map { return n.ctrl.Maps().Current() },
		Pings:      n.transport,
		Dial:       n.env.connect,
		Conn:       n.reach.relays.get,
		CarriedMax: files.relayed,
		Logger:     n.logger,
	})
}

func (r *reach) close() {
	if r.Relay != nil {
		r.Relay.Close()
		r.relays.close()
	}
}

// peerUp switches the controllers' calls to a peer back to a direct connection, and
// prepares to use the peer as a relay.
func (n *Node) peerUp(id raft.NodeID) {
	if addr := n.address(id); addr != "" {
		n.conns.renew(addr)
		n.reach.relays.prepare(addr, relaysReady)
	}
}

// peerDown closes connections to a node that no longer responds. They are as dead as the
// transport's, but have no heartbeats that would soon show it. Connections that no call
// waits for stay for a while, because the node may only be slow.
func (n *Node) peerDown(id raft.NodeID) {
	if !n.transport.Silent(id) {
		return // The node has restarted, or is no longer pinged.
	}
	n.reach.PeerDown(id)
	wait := connTimeout + n.transport.Lateness()
	if n.reach.Uses(id) {
		wait = 0
	}
	time.AfterFunc(wait, func() {
		if n.transport.Silent(id) {
			n.reach.relays.forget(n.address(id))
		}
	})
}

// remoteDialer connects the node's client to other nodes.
type remoteDialer struct{ node *Node }

// Dial implements client.Dialer. The client resends requests whose connection breaks.
func (d remoteDialer) Dial(ctx context.Context, to client.Target, deliver func([]*flotillav1.Response, error)) (client.Conn, error) {
	ctx, cancel := d.prolong(ctx)
	defer cancel()
	route := d.node.reach.NewRoute(true)
	route.Sent(1)
	defer route.Answered(1)
	conn, err := d.over(route).Dial(ctx, to, func(answers []*flotillav1.Response, err error) {
		route.Answered(len(answers))
		deliver(answers, err)
	})
	if err != nil {
		return nil, err
	}
	return routedConn{conn, route}, nil
}

// prolong extends the deadline of a connection attempt while nodes are slow for lack of
// CPU.
func (d remoteDialer) prolong(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, limited := ctx.Deadline()
	late := d.node.transport.Lateness()
	if !limited || late == 0 {
		return ctx, func() {}
	}
	longer, cancel := context.WithDeadline(d.node.life.ctx, deadline.Add(2*late))
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			cancel()
		}
	})
	return longer, func() { stop(); cancel() }
}

// routedConn tells its route how many responses are outstanding.
type routedConn struct {
	client.Conn
	route *relay.Route
}

// Send implements client.Conn.
func (c routedConn) Send(requests []*flotillav1.Request) error {
	c.route.Sent(len(requests))
	return c.Conn.Send(requests)
}

// DialWatches implements client.WatchDialer.
func (d remoteDialer) DialWatches(to client.Target) (client.WatchConn, error) {
	return d.over(d.node.reach.NewWatchRoute()).DialWatches(to)
}

func (d remoteDialer) over(route *relay.Route) *client.GRPCDialer {
	options := append(d.node.env.dialOptions(), grpc.WithContextDialer(route.Dial), connectParams(handshakeMax))
	return &client.GRPCDialer{Credentials: d.node.security.credentials(), Options: options}
}
