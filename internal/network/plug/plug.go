package plug

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"
)

// Plug wraps the network of a node that shares its process with others, as in flotilla dev. Pulling it breaks all
// connections at once, so the node seems to have been killed. It implements gossip.Network, and is safe for concurrent use.
type Plug struct {
	mu sync.Mutex // guards conns
	// conns holds the open connections. It is nil once the plug is pulled.
	conns map[*conn]struct{}
}

// New returns a Plug that is plugged in.
func New() *Plug { return &Plug{conns: make(map[*conn]struct{})} }

// Pull breaks all connections, and allows no more.
func (p *Plug) Pull() {
	p.mu.Lock()
	conns := p.conns
	p.conns = nil
	p.mu.Unlock()
	for c := range conns {
		c.Conn.Close()
	}
}

// IsPulled reports whether Pull has been called.
func (p *Plug) IsPulled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conns == nil
}

// adopt wraps a connection, so that pulling the plug breaks it. If the plug is already pulled, it closes
// the connection, and returns nil.
func (p *Plug) adopt(raw net.Conn) *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		raw.Close()
		return nil
	}
	c := &conn{Conn: raw, plug: p}
	p.conns[c] = struct{}{}
	return c
}

// DialContext implements gossip.Network.
func (p *Plug) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	raw, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	if c := p.adopt(raw); c != nil {
		return c, nil
	}
	return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ENETDOWN}
}

// Listen implements gossip.Network. Nodes listen only with TCP.
func (p *Plug) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return p.Wrap(new(net.ListenConfig).Listen)(ctx, network, address)
}

// ListenFunc opens a TCP port, as net.ListenConfig.Listen does.
type ListenFunc = func(ctx context.Context, network, address string) (net.Listener, error)

// Wrap returns a function that opens ports with the function listen, and whose connections go through the plug.
func (p *Plug) Wrap(listen ListenFunc) ListenFunc {
	return func(ctx context.Context, network, address string) (net.Listener, error) {
		raw, err := listen(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return listener{raw, p}, nil
	}
}

// ListenPacket implements gossip.Network.
func (p *Plug) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	raw, err := new(net.ListenConfig).ListenPacket(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return packetConn{raw, p}, nil
}

type conn struct {
	net.Conn
	plug *Plug
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.plug.mu.Lock()
	delete(c.plug.conns, c)
	c.plug.mu.Unlock()
	return c.Conn.Close()
}

// CloseWrite closes the sending direction.
func (c *conn) CloseWrite() error {
	if halfCloser, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return halfCloser.CloseWrite()
	}
	return errors.ErrUnsupported
}

// listener stays open when the plug is pulled, because a node treats the closing of its port as a fatal error.
type listener struct {
	net.Listener
	plug *Plug
}

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.plug.adopt(raw); c != nil {
			return c, nil
		}
	}
}

// SetDeadline works like that of net.TCPListener.
func (l listener) SetDeadline(t time.Time) error {
	if port, ok := l.Listener.(interface{ SetDeadline(time.Time) error }); ok {
		return port.SetDeadline(t)
	}
	return errors.ErrUnsupported
}

type packetConn struct {
	net.PacketConn
	plug *Plug
}

// WriteTo implements net.PacketConn.
func (c packetConn) WriteTo(b []byte, to net.Addr) (int, error) {
	if c.plug.IsPulled() {
		return len(b), nil
	}
	return c.PacketConn.WriteTo(b, to)
}
