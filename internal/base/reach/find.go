package reach

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// find connects to a node by its own address or through a server, whichever works first.
func (c *Connector) find(ctx context.Context, to Target, p plan) (*line, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	var detourErr error
	l, err := race(ctx, 1+min(len(p.servers), 1), p.headStart, func(ctx context.Context, way int) (l *line, err error) {
		if way == 0 {
			return c.openChecked(ctx, to, nil)
		}
		l, detourErr = race(ctx, len(p.servers), headStart, func(ctx context.Context, i int) (*line, error) {
			return c.detour(ctx, to, p.servers[i])
		})
		return l, detourErr
	})
	switch {
	case err == nil && to.isServer():
		c.history.responded(to.Addr)
	case err == nil:
		c.history.reached(to.Addr, l.detour)
	case detourErr != nil && p.remote: // It does not matter what the node's address leads to on this machine.
		return nil, status.Error(codes.Unavailable, detourErr.Error())
	default:
		return nil, err
	}
	l.target = to
	return l, nil
}

// openChecked is open, but fails unless the target is at the other end.
func (c *Connector) openChecked(ctx context.Context, to Target, through *tunnel) (*line, error) {
	l, err := c.open(ctx, to.Addr, through)
	if err != nil {
		return nil, err
	}
	if l.identity == nil && slices.Contains(c.options.Servers, to.Addr) { // The user has named this old node.
		return l, nil
	}
	if err := l.check(ctx, to); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// detour connects to a node through a server. It needs no tunnel if the server is that node.
func (c *Connector) detour(ctx context.Context, to Target, server string) (*line, error) {
	l, err := c.open(ctx, server, nil)
	if err == nil && !l.is(to) {
		l, err = c.tunnelTo(ctx, to, l)
	}
	if err != nil {
		return nil, fmt.Errorf("through %s: %s", server, status.Convert(err).Message())
	}
	c.history.responded(server)
	l.detour = l.tunnel != nil || server != to.Addr
	return l, nil
}

var errNoTunnels = errors.New("it is not a member of the cluster with release 0.5.0 or later")

// tunnelTo connects to a node through a tunnel. It takes over the line to the server.
func (c *Connector) tunnelTo(ctx context.Context, to Target, server *line) (*line, error) {
	if server.identity.GetClusterId() != to.ClusterID {
		server.Close()
		return nil, errNoTunnels
	}
	t, err := openTunnel(ctx, server, to)
	if err != nil {
		return nil, err
	}
	return c.openChecked(ctx, to, t)
}
