package memnet

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"
)

// packetsMax is how many packets can wait at a port. Further packets are lost.
const packetsMax = 1024

// mailbox implements net.PacketConn.
type mailbox struct {
	host     *Host
	addr     netip.AddrPort
	arrivals signal
	// packets is sorted by arrival time.
	packets  []packet
	deadline time.Time
	closed   bool
}

type packet struct {
	chunk
	from netip.AddrPort
}

// ListenPacket opens a port for packets.
func (h *Host) ListenPacket(_ context.Context, _, address string) (net.PacketConn, error) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()
	addr, err := h.bind(address, func(addr netip.AddrPort) bool { return n.mailboxes[addr] != nil })
	if err != nil {
		return nil, err
	}
	m := &mailbox{host: h, addr: addr}
	n.mailboxes[addr], h.openSockets[m] = m, struct{}{}
	return m, nil
}

func (m *mailbox) ReadFrom(p []byte) (int, net.Addr, error) {
	n := m.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case m.closed:
			return 0, nil, net.ErrClosed
		case hasPassed(m.deadline):
			return 0, nil, os.ErrDeadlineExceeded
		case len(m.packets) == 0:
			n.sleep(&m.arrivals, m.deadline)
		case !hasPassed(m.packets[0].arrivesAt):
			n.sleep(&m.arrivals, m.deadline, m.packets[0].arrivesAt)
		default:
			first := m.packets[0]
			m.packets = m.packets[1:]
			return copy(p, first.data), net.UDPAddrFromAddrPort(first.from), nil
		}
	}
}

func (m *mailbox) WriteTo(p []byte, addr net.Addr) (int, error) {
	to, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return 0, fmt.Errorf("write: %w", err)
	}
	n := m.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if m.closed {
		return 0, net.ErrClosed
	}
	link, receiver := n.link(m.host.ip, to.Addr()), n.mailboxes[to]
	link.packetCount++
	if m.host.killed || receiver == nil || len(receiver.packets) == packetsMax || link.losesPacket() {
		return len(p), nil
	}
	receiver.packets = append(receiver.packets, packet{chunk{time.Now().Add(link.queueTime() + link.delay), bytes.Clone(p)}, m.addr})
	slices.SortStableFunc(receiver.packets, func(a, b packet) int { return a.arrivesAt.Compare(b.arrivesAt) })
	n.wake(&receiver.arrivals)
	return len(p), nil
}

func (m *mailbox) Close() error { return m.host.close(m) }

func (m *mailbox) close() {
	m.release()
	m.closed = true
	m.host.net.wake(&m.arrivals)
}

// release frees the port.
func (m *mailbox) release() {
	if n := m.host.net; n.mailboxes[m.addr] == m {
		delete(n.mailboxes, m.addr)
	}
	m.packets = nil
}

func (m *mailbox) LocalAddr() net.Addr { return net.UDPAddrFromAddrPort(m.addr) }

func (m *mailbox) SetDeadline(t time.Time) error { return m.SetReadDeadline(t) }

func (m *mailbox) SetReadDeadline(t time.Time) error {
	return m.host.net.setDeadline(&m.deadline, t, &m.arrivals)
}

// SetWriteDeadline does nothing, because a write never waits.
func (m *mailbox) SetWriteDeadline(time.Time) error { return nil }
