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

// reach is how the node connects to others: directly or through a third node.
type reach struct {
	*relay.Relay
	thirds *conns // direct, to the nodes in the middle
}

// thirdsReady is how many connections to nodes in the middle are open before they are needed. They save two
// round trips when a link breaks.
const thirdsReady = 4

// openReach opens what n.conns and the node's client dial with. The functions run later, when n.ctrl is there.
func (n *Node) openReach(files openFiles) {
	n.reach.thirds = newConns(n.security.credentials(), append(n.around.dialOptions(), grpc.WithIdleTimeout(0)), nil)
	n.reach.Relay = relay.New(relay.Options{
		Identity: func() (string, raft.NodeID) {
			id, _ := n.ctrl.Identity()
			return id.ClusterID, id.Node
		},
		Map:        func() *shardmap.Map { return n.ctrl.Maps().Current() },
		Pings:      n.transport,
		Dial:       n.around.connect,
		Conn:       n.reach.thirds.get,
		CarriedMax: files.relayed,
		Logger:     n.logger,
	})
}

func (r *reach) close() {
	if r.Relay != nil {
		r.Relay.Close()
		r.thirds.close()
	}
}

// peerUp lets the controllers' calls use a direct connection again, and the node be one in the middle.
func (n *Node) peerUp(id raft.NodeID) {
	if addr := n.address(id); addr != "" {
		n.conns.renew(addr)
		n.reach.thirds.prepare(addr, thirdsReady)
	}
}

// peerDown closes connections to a node that no longer responds. They are as dead as the transport's, but
// have no heartbeats that would soon show it. Those that nothing waits for stay for a while, because the
// node may only be slow.
func (n *Node) peerDown(id raft.NodeID) {
	if !n.transport.Silent(id) {
		return // it has restarted, or is no longer pinged
	}
	n.reach.PeerDown(id)
	wait := connTimeout + n.transport.Lateness()
	if n.reach.Uses(id) {
		wait = 0
	}
	time.AfterFunc(wait, func() {
		if n.transport.Silent(id) {
			n.reach.thirds.forget(n.address(id))
		}
	})
}

// farDialer connects the node's client to other nodes.
type farDialer struct{ node *Node }

// Dial implements client.Dialer. The client resends requests whose connection breaks.
func (d farDialer) Dial(ctx context.Context, to client.Target, deliver func([]*flotillav1.Response, error)) (client.Conn, error) {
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

// prolong gives an attempt to connect more time while nodes are late.
func (d farDialer) prolong(ctx context.Context) (context.Context, context.CancelFunc) {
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

// routedConn tells its route which answers are due.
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
func (d farDialer) DialWatches(to client.Target) (client.WatchConn, error) {
	return d.over(d.node.reach.NewWatchRoute()).DialWatches(to)
}

func (d farDialer) over(route *relay.Route) *client.GRPCDialer {
	options := append(d.node.around.dialOptions(), grpc.WithContextDialer(route.Dial), connectParams(handshakeMax))
	return &client.GRPCDialer{Credentials: d.node.security.credentials(), Options: options}
}
