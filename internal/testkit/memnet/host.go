package memnet

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
)

// Host is one process at an IP address. Its methods match those of [net.Dialer] and [net.ListenConfig], but ignore
// the network argument.
type Host struct {
	net         *Network
	ip          netip.Addr
	openSockets map[socket]struct{}
	killed      bool
}

type socket interface{ close() }

// Host returns a new process at an IP address.
func (n *Network) Host(ip string) *Host {
	return &Host{net: n, ip: netip.MustParseAddr(ip), openSockets: make(map[socket]struct{})}
}

// Kill closes all sockets of the host, so that its peers read the end of their streams and its ports refuse
// connections. The process may keep running, but nothing that it sends arrives. Its listeners return no errors, so
// that it can shut down cleanly. A new Host can take over its ports at once.
func (h *Host) Kill() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.killed = true
	for s := range h.openSockets {
		if port, ok := s.(interface{ release() }); ok {
			port.release()
		} else {
			s.close()
		}
	}
	h.net.wakeAll()
}

// Ephemeral ports are assigned in steps, because a node also uses the ports that follow its first.
const (
	portFirst = 32_768
	portStep  = 8
)

func (n *Network) freePort(ip netip.Addr) netip.AddrPort {
	for {
		n.lastPort = max(n.lastPort+portStep, portFirst)
		if addr := netip.AddrPortFrom(ip, n.lastPort); n.listeners[addr] == nil && n.mailboxes[addr] == nil {
			return addr
		}
	}
}

// bind resolves the address on which a new socket will listen. It fails if that address is taken.
func (h *Host) bind(address string, isTaken func(netip.AddrPort) bool) (netip.AddrPort, error) {
	if len(address) > 0 && address[0] == ':' {
		address = "0.0.0.0" + address
	}
	addr, err := netip.ParseAddrPort(address)
	switch {
	case err != nil:
		return addr, fmt.Errorf("listen: %w", err)
	case h.killed:
		return addr, &net.OpError{Op: "listen", Net: "tcp", Err: net.ErrClosed}
	case addr.Addr() != h.ip && !addr.Addr().IsUnspecified():
		return addr, syscallError("listen", addr, syscall.EADDRNOTAVAIL)
	case addr.Port() == 0:
		return h.net.freePort(h.ip), nil
	}
	addr = netip.AddrPortFrom(h.ip, addr.Port())
	if isTaken(addr) {
		return addr, syscallError("listen", addr, syscall.EADDRINUSE)
	}
	return addr, nil
}

func syscallError(op string, addr netip.AddrPort, errno syscall.Errno) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: net.TCPAddrFromAddrPort(addr), Err: os.NewSyscallError(op, errno)}
}

// Listen opens a port for streams.
func (h *Host) Listen(_ context.Context, _, address string) (net.Listener, error) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()
	addr, err := h.bind(address, func(addr netip.AddrPort) bool { return n.listeners[addr] != nil })
	if err != nil {
		return nil, err
	}
	l := &listener{host: h, addr: addr}
	n.listeners[addr], h.openSockets[l] = l, struct{}{}
	return l, nil
}

// DialContext opens a stream. It takes one round trip, and waits for as long as either direction is cut.
func (h *Host) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	addr, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, fmt.Errorf("dial: %w", err)
	}
	n := h.net
	var dialing signal
	stop := context.AfterFunc(ctx, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.wake(&dialing)
	})
	defer stop()
	n.mu.Lock()
	defer n.mu.Unlock()
	defer n.wake(&dialing)
	outbound, inbound := n.link(h.ip, addr.Addr()), n.link(addr.Addr(), h.ip)
	for connectedAt := time.Now().Add(outbound.delay + inbound.delay); ; {
		switch {
		case ctx.Err() != nil:
			return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(addr), Err: ctx.Err()}
		case !hasPassed(connectedAt):
			n.sleep(&dialing, connectedAt)
		case h.killed:
			return nil, syscallError("dial", addr, syscall.ENETDOWN)
		case outbound.isCut() || inbound.isCut():
			n.sleep(&dialing)
		case n.listeners[addr] == nil:
			return nil, syscallError("dial", addr, syscall.ECONNREFUSED)
		default:
			return n.listeners[addr].connect(h), nil
		}
	}
}

// listener implements net.Listener.
type listener struct {
	host     *Host
	addr     netip.AddrPort
	arrivals signal
	queue    []*conn
	deadline time.Time
	closed   bool

	// connections counts the connections so far.
	connections int
}

// connect makes both ends of a stream, and returns the caller's.
func (l *listener) connect(client *Host) *conn {
	n := l.host.net
	toServer, toClient := &stream{link: n.link(client.ip, l.host.ip)}, &stream{link: n.link(l.host.ip, client.ip)}
	clientEnd := &conn{host: client, in: toClient, out: toServer, local: n.freePort(client.ip), remote: l.addr}
	serverEnd := &conn{host: l.host, in: toServer, out: toClient, local: l.addr, remote: clientEnd.local}
	client.openSockets[clientEnd], l.host.openSockets[serverEnd] = struct{}{}, struct{}{}
	clientEnd.other, serverEnd.other = serverEnd, clientEnd
	toServer.link.writers[clientEnd], toClient.link.writers[serverEnd] = struct{}{}, struct{}{}
	l.queue = append(l.queue, serverEnd)
	l.connections++
	n.wake(&l.arrivals)
	return clientEnd
}

func (l *listener) Accept() (net.Conn, error) {
	n := l.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case l.closed:
			return nil, net.ErrClosed
		case hasPassed(l.deadline):
			return nil, os.ErrDeadlineExceeded
		case len(l.queue) > 0:
			c := l.queue[0]
			l.queue = l.queue[1:]
			return c, nil
		}
		n.sleep(&l.arrivals, l.deadline)
	}
}

// SetDeadline works like net.TCPListener.SetDeadline.
func (l *listener) SetDeadline(t time.Time) error {
	return l.host.net.setDeadline(&l.deadline, t, &l.arrivals)
}

func (n *Network) setDeadline(deadline *time.Time, t time.Time, waiters *signal) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	*deadline = t
	n.wake(waiters)
	return nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }

func (l *listener) Close() error { return l.host.close(l) }

func (h *Host) close(s socket) error {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	s.close()
	delete(h.openSockets, s)
	return nil
}

func (l *listener) close() {
	l.release()
	l.closed = true
	l.host.net.wake(&l.arrivals)
}

// release frees the port.
func (l *listener) release() {
	if n := l.host.net; n.listeners[l.addr] == l {
		delete(n.listeners, l.addr)
	}
	for _, c := range l.queue {
		c.close()
		delete(l.host.openSockets, c)
	}
	l.queue = nil
}
