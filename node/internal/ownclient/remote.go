package ownclient

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/node/internal/connpool"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
)

// remoteDialer connects the Go client that runs inside a node to other nodes. Each connection uses a relay.Route, which
// goes through a third node if the direct link is broken.
type remoteDialer struct{ options *Options }

// Dial implements client.Dialer. The client resends requests whose connection breaks.
func (d remoteDialer) Dial(ctx context.Context, to client.Target, deliver func([]*flotillav1.Response, error)) (client.Conn, error) {
	ctx, cancel := d.prolong(ctx)
	defer cancel()
	route := d.options.Relay.NewRoute(true /* ownerResends */)
	route.RequestsSent(1)
	defer route.RequestsEnded(1)
	conn, err := d.dialerOver(route).Dial(ctx, to, func(responses []*flotillav1.Response, err error) {
		route.RequestsEnded(len(responses))
		d.charge(responses)
		deliver(responses, err)
	})
	if err != nil {
		return nil, err
	}
	return routedConn{conn, route}, nil
}

// charge adds the time that requests have taken at another node to the accounts of the connections that sent them to this
// node. That includes attempts that have failed, or that nobody waits for any more.
func (d remoteDialer) charge(responses []*flotillav1.Response) {
	for _, r := range responses {
		if r.GetTimedUs() != nil {
			for owner, micros := range r.TimedUs {
				admit.CountTime(d.options.Admission.ByTag(admit.Tag(owner)), time.Duration(micros)*time.Microsecond)
			}
			r.TimedUs = nil // The response may be passed on to the client.
		}
	}
}

// prolong extends the deadline of a connection attempt while nodes are slow for lack of
// CPU.
func (d remoteDialer) prolong(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, hasDeadline := ctx.Deadline()
	lateness := d.options.Lateness()
	if !hasDeadline || lateness == 0 {
		return ctx, func() {}
	}
	prolonged, cancel := context.WithDeadline(d.options.Life, deadline.Add(2*lateness))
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

// watchOptions implements nodeapi.Options.WatchOptions. Watches use gRPC even to this node.
func (d remoteDialer) watchOptions() (credentials.TransportCredentials, []grpc.DialOption) {
	dialer := d.dialerOver(d.options.Relay.NewWatchRoute())
	return dialer.Credentials, dialer.Options
}

func (d remoteDialer) dialerOver(route *relay.Route) *client.GRPCDialer {
	options := append(d.options.DialOptions(), grpc.WithContextDialer(route.Dial), connpool.ConnectParams(connpool.HandshakeMax))
	return &client.GRPCDialer{Credentials: d.options.Credentials(), Options: options}
}
