package nodetest

import (
	"context"
	"net"
	"syscall"
)

// ForwardedAddr is an address on a caller's own machine that no node advertises. It exists only for the dialer that
// ForwardingDialer returns.
const ForwardedAddr = "127.0.0.1:17000"

// Dialer connects to an address.
type Dialer = func(ctx context.Context, addr string) (net.Conn, error)

// ForwardingDialer returns a dialer that connects ForwardedAddr to the gRPC port of node i, as kubectl port-forward would. It
// passes all other addresses to the fallback dialer.
func (c *Cluster) ForwardingDialer(i int, fallback Dialer) Dialer {
	target := c.GRPC(i)
	return func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == ForwardedAddr {
			return c.Dial(ctx, "tcp", target)
		}
		return fallback(ctx, addr)
	}
}

// DialDirect is the Dialer that reaches all nodes.
func (c *Cluster) DialDirect(ctx context.Context, addr string) (net.Conn, error) {
	return c.Dial(ctx, "tcp", addr)
}

// DialRefused is a Dialer whose addresses refuse connections.
func DialRefused(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

// DialSilent is a Dialer whose addresses never respond.
func DialSilent(ctx context.Context, _ string) (net.Conn, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}
