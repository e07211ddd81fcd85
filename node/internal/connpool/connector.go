package connpool

import (
	"context"
	"log/slog"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/raft"
)

// Options connects a Connector with the rest of the node.
type Options struct {
	View        *clusterview.View
	Pings       relay.Pings
	Credentials credentials.TransportCredentials
	// DialOptions returns the options for gRPC connections to other nodes.
	DialOptions func() []grpc.DialOption
	// Dial opens a TCP connection.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// RelayedMax is the number of connections that may be relayed for other nodes.
	RelayedMax int
	Logger     *slog.Logger
}

// Connector connects the node to other nodes, directly or through a third node.
type Connector struct {
	Relay *relay.Relay
	// Calls holds the connections for calls between controllers.
	Calls *Pool
	// Pages holds separate connections for the bulk data of shard moves, which would delay other calls.
	Pages *Pool
	// relays holds direct connections to the nodes that may act as relays.
	relays *Pool

	view  *clusterview.View
	pings relay.Pings
}

// relaysPrepared is how many connections to relays are opened in advance. They save two round
// trips when a link breaks.
const relaysPrepared = 4

// NewConnector opens the relay through which Connector.Calls and the node's client dial. It does not use the view yet.
func NewConnector(o Options) *Connector {
	c := &Connector{view: o.View, pings: o.Pings}
	c.relays = New(o.Credentials, append(o.DialOptions(), grpc.WithIdleTimeout(0)), nil)
	c.Relay = relay.New(relay.Options{
		Identity:   o.View.IDs,
		Map:        o.View.Map,
		Pings:      o.Pings,
		Dial:       o.Dial,
		Conn:       c.relays.Get,
		RelayedMax: o.RelayedMax,
		Logger:     o.Logger,
	})
	newRoute := func() *relay.Route { return c.Relay.NewRoute(false /* ownerResends */) }
	c.Calls = New(o.Credentials, o.DialOptions(), newRoute)
	c.Pages = New(o.Credentials, o.DialOptions(), newRoute)
	return c
}

// Close closes the relay and all connections.
func (c *Connector) Close() {
	c.Calls.Close()
	c.Pages.Close()
	c.Relay.Close()
	c.relays.Close()
}

// PeerUp switches the controllers' calls to a peer back to a direct connection, and
// prepares to use the peer as a relay.
func (c *Connector) PeerUp(id raft.NodeID) {
	if addr := c.view.Address(id); addr != "" {
		c.Calls.renew(addr)
		c.Pages.renew(addr)
		c.relays.prepare(addr, relaysPrepared)
	}
}

// PeerDown closes the connections other than the transport's to a node that no longer
// responds. They have no heartbeats, so they would not notice the failure soon. Idle
// connections stay open for a while, because the node may only be slow.
func (c *Connector) PeerDown(id raft.NodeID) {
	if !c.pings.Silent(id) {
		return // The node has restarted, or is no longer pinged.
	}
	c.Relay.PeerDown(id)
	delay := connTimeout + c.pings.Lateness()
	if c.Relay.UsesRelay(id) {
		delay = 0
	}
	time.AfterFunc(delay, func() {
		if c.pings.Silent(id) {
			c.relays.Forget(c.view.Address(id))
		}
	})
}
