package admitrpc

import (
	"context"
	"net"
)

// Branch is a listener for connections that another listener has accepted.
type Branch struct {
	conns chan net.Conn
	addr  net.Addr
	ctx   context.Context
	stop  context.CancelFunc
}

// NewBranch returns a listener that closes when ctx ends.
func NewBranch(ctx context.Context, addr net.Addr) *Branch {
	b := &Branch{conns: make(chan net.Conn), addr: addr}
	b.ctx, b.stop = context.WithCancel(ctx)
	return b
}

// Deliver waits until Accept returns c. If the branch closes first, it closes c.
func (b *Branch) Deliver(c net.Conn) {
	select {
	case b.conns <- c:
	case <-b.ctx.Done():
		c.Close()
	}
}

// Accept implements net.Listener.
func (b *Branch) Accept() (net.Conn, error) {
	select {
	case c := <-b.conns:
		return c, nil
	case <-b.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (b *Branch) Close() error {
	b.stop()
	return nil
}

// Addr implements net.Listener.
func (b *Branch) Addr() net.Addr { return b.addr }
