package reach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// find connects to a node by its own address or by a detour, whichever works first. A detour leads through a server, which
// is an address that the user has named. It is needed if the client cannot reach the addresses in the shard map.
func (c *Connector) find(ctx context.Context, target Target, p plan) (*link, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	directCtx, markDirectFailed := context.WithCancel(context.Background())
	defer markDirectFailed()
	var detourErr error
	l, err := race(ctx, 1+min(len(p.servers), 1), p.headStart, func(ctx context.Context, way int) (l *link, err error) {
		if way == 1 {
			l, detourErr = c.askServers(ctx, directCtx, target, p.servers)
			return l, detourErr
		}
		l, err = c.openChecked(ctx, target, nil)
		if err != nil {
			markDirectFailed()
		}
		return l, err
	})
	switch {
	case err == nil && target.isServer():
		c.history.prefer(target.Addr)
	case err == nil:
		c.history.recordSuccess(target, l.isDetour)
	case detourErr != nil && c.history.needsDetour(target):
		// The error of the direct attempt is irrelevant, because this client needs a detour
		// anyway.
		return nil, status.Error(codes.Unavailable, detourErr.Error())
	default:
		return nil, err
	}
	l.target = target
	return l, nil
}

// askServers connects to a node through one of the servers. directCtx ends when the attempt at the node's own address
// has failed.
func (c *Connector) askServers(ctx, directCtx context.Context, target Target, servers []string) (*link, error) {
	targetState, err := c.awaitPause(ctx, directCtx, target)
	if err != nil {
		return nil, err
	}
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	l, err := race(ctx, len(servers), c.dialBackoff.headStart(), func(ctx context.Context, i int) (*link, error) {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		l, err := c.detour(ctx, target, servers[i])
		if err == nil {
			return l, nil
		}
		detourErr := fmt.Errorf("through %s: %s", servers[i], status.Convert(err).Message())
		if status.Code(err) == UnreachableCode {
			// One member's report is enough if the node's address fails too, or has failed before. That member may be
			// cut off itself, so the next attempt begins at a random one.
			c.history.prefer("")
			if directCtx.Err() != nil || targetState.pauses > 0 {
				giveUp(detourErr)
			} else {
				context.AfterFunc(directCtx, func() { giveUp(detourErr) })
			}
		}
		return nil, detourErr
	})
	if err != nil {
		err = cmp.Or(context.Cause(ctx), err)
		c.history.detourFailed(target, targetState.generation, err)
	}
	return l, err
}

// awaitPause waits until the servers may be asked for a tunnel, but only as long as the node's own address may still work.
func (c *Connector) awaitPause(ctx, directCtx context.Context, target Target) (targetHistory, error) {
	for {
		t := c.history.lookup(target)
		if !time.Now().Before(t.detourAt) {
			return t, nil
		}
		select {
		case <-time.After(time.Until(t.detourAt)):
			continue
		case <-directCtx.Done():
		case <-ctx.Done():
		}
		return t, cmp.Or(t.detourErr, errLost)
	}
}

// openChecked is like open, but fails unless the target is at the other end.
func (c *Connector) openChecked(ctx context.Context, target Target, viaTunnel *tunnel) (*link, error) {
	l, err := c.open(ctx, target.Addr, viaTunnel)
	if err != nil {
		return nil, err
	}
	// An application with its own shard maps needs only the KV service. So a server that cannot identify itself will do,
	// unless the address comes from a cluster's map, and the user has not named it.
	if servers := c.options.Servers; l.identity == nil && (len(servers) == 0 || slices.Contains(servers, target.Addr)) {
		return l, nil
	}
	if err := l.check(target); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// detour connects to a node through a server. It needs no tunnel if the server is that node.
func (c *Connector) detour(ctx context.Context, target Target, server string) (*link, error) {
	l, err := c.open(ctx, server, nil)
	if err == nil && !l.leadsTo(target) {
		l, err = c.tunnelTo(ctx, target, l)
	}
	if err != nil {
		return nil, err
	}
	c.history.prefer(server)
	l.isDetour = l.tunnel != nil || server != target.Addr
	return l, nil
}

var errNotAMember = errors.New("it is not a member of the cluster")

// tunnelTo connects to a node through a tunnel. It takes over the link to the server.
func (c *Connector) tunnelTo(ctx context.Context, target Target, server *link) (*link, error) {
	if server.identity.GetClusterId() != target.ClusterID {
		server.Close()
		return nil, errNotAMember
	}
	t, err := openTunnel(ctx, server, target)
	if err != nil {
		return nil, err
	}
	return c.openChecked(ctx, target, t)
}
