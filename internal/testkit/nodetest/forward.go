package nodetest

import (
	"context"
	"net"
	"syscall"
)

// Forwarded is an address on a caller's own machine that no node advertises. It exists only for the dialer that
// ForwardingDialer returns.
const Forwarded = "127.0.0.1:17000"

// Dialer connects to an address.
type Dialer = func(ctx context.Context, addr string) (net.Conn, error)

// Forward returns a dialer that connects ForwardedAddr to the gRPC port of node i, as kubectl port-forward would. It
// passes all other addresses to the fallback dialer.
func (c *Cluster) Forward(i int, fallback Dialer) Dialer {
	target := c.GRPC(i)
	return func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == Forwarded {
			return c.Dial(ctx, "tcp", target)
		}
		return fallback(ctx, addr)
	}
}

// Direct is the Dialer that reaches all nodes.
func (c *Cluster) Direct(ctx context.Context, addr string) (net.Conn, error) {
	return c.Dial(ctx, "tcp", addr)
}

// Refusing is a Dialer whose addresses refuse connections.
func Refusing(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

// Silent is a Dialer whose addresses never respond.
func Silent(ctx context.Context, _ string) (net.Conn, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}
