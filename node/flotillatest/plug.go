package flotillatest

import (
	"context"
	"net"
	"sync"
	"syscall"
)

// plug is the machine's network for one start of a node. Goroutines cannot be killed, so Kill pulls the plug before it
// stops the node. Then nobody hears what the node says while it stops. It implements gossip.Network.
type plug struct {
	mu sync.Mutex // guards conns
	// conns holds the open connections. It is nil once the plug is pulled.
	conns map[*conn]struct{}
}

func newPlug() *plug { return &plug{conns: make(map[*conn]struct{})} }

// pull breaks all connections, and allows no more.
func (p *plug) pull() {
	p.mu.Lock()
	conns := p.conns
	p.conns = nil
	p.mu.Unlock()
	for c := range conns {
		c.Conn.Close()
	}
}

func (p *plug) isPulled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conns == nil
}

// adopt wraps a connection, so that pulling the plug breaks it. If the plug is already pulled, it closes
// the connection, and returns nil.
func (p *plug) adopt(raw net.Conn) *conn {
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
func (p *plug) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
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
func (p *plug) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	raw, err := new(net.ListenConfig).Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return listener{raw.(*net.TCPListener), p}, nil
}

// ListenPacket implements gossip.Network.
func (p *plug) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	raw, err := new(net.ListenConfig).ListenPacket(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return packetConn{raw, p}, nil
}

type conn struct {
	net.Conn
	plug *plug
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.plug.mu.Lock()
	delete(c.plug.conns, c)
	c.plug.mu.Unlock()
	return c.Conn.Close()
}

// listener stays open when the plug is pulled, because a node treats the closing of its port as a fatal error.
type listener struct {
	*net.TCPListener
	plug *plug
}

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	for {
		raw, err := l.TCPListener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.plug.adopt(raw); c != nil {
			return c, nil
		}
	}
}

type packetConn struct {
	net.PacketConn
	plug *plug
}

// WriteTo implements net.PacketConn.
func (c packetConn) WriteTo(b []byte, to net.Addr) (int, error) {
	if c.plug.isPulled() {
		return len(b), nil
	}
	return c.PacketConn.WriteTo(b, to)
}
