package gossip

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// Network stands in for the network of the operating system. Its methods are those of [net.Dialer]
// and [net.ListenConfig]. Host names are still resolved by the operating system.
type Network interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error)
}

// packetBytesMax is the maximum size of a UDP packet.
const packetBytesMax = 65_535

// networkTransport implements memberlist.Transport on a Network.
type networkTransport struct {
	network    Network
	addr       netip.AddrPort
	listener   net.Listener
	packetConn net.PacketConn

	streams chan net.Conn
	packets chan *memberlist.Packet
	// ctx is cancelled by Shutdown.
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// openTransport listens on the same port number for TCP and UDP.
func openTransport(network Network, addr string) (*networkTransport, error) {
	listener, err := network.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, err
	}
	t := &networkTransport{network: network, listener: listener, streams: make(chan net.Conn), packets: make(chan *memberlist.Packet)}
	t.addr, err = netip.ParseAddrPort(listener.Addr().String())
	if err == nil {
		t.packetConn, err = network.ListenPacket(context.Background(), "udp", t.addr.String())
	}
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.running.Go(t.accept)
	t.running.Go(t.receive)
	return t, nil
}

// retryPause is the pause after a failed accept or read, for example when file descriptors are exhausted.
const retryPause = 100 * time.Millisecond

// waitToRetry waits for retryPause. It returns false if the transport is shut down.
func (t *networkTransport) waitToRetry() bool {
	select {
	case <-t.ctx.Done():
		return false
	case <-time.After(retryPause):
		return true
	}
}

func (t *networkTransport) accept() {
	for {
		conn, err := t.listener.Accept()
		if err != nil {
			if !t.waitToRetry() {
				return
			}
			continue
		}
		select {
		case t.streams <- conn:
		case <-t.ctx.Done():
			conn.Close()
		}
	}
}

func (t *networkTransport) receive() {
	buffer := make([]byte, packetBytesMax)
	for {
		n, sender, err := t.packetConn.ReadFrom(buffer)
		if err != nil && !t.waitToRetry() {
			return
		}
		if err != nil || n == 0 {
			continue
		}
		select {
		case t.packets <- &memberlist.Packet{Buf: bytes.Clone(buffer[:n]), From: sender, Timestamp: time.Now()}:
		case <-t.ctx.Done():
		}
	}
}

func (t *networkTransport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	addr, err := netip.ParseAddr(ip)
	return addr.Unmap().AsSlice(), port, err
}

func (t *networkTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	destination, err := netip.ParseAddrPort(addr)
	if err == nil {
		_, err = t.packetConn.WriteTo(b, net.UDPAddrFromAddrPort(destination))
	}
	return time.Now(), err
}

func (t *networkTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.ctx, timeout)
	defer cancel()
	return t.network.DialContext(ctx, "tcp", addr)
}

func (t *networkTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *networkTransport) StreamCh() <-chan net.Conn           { return t.streams }

func (t *networkTransport) Shutdown() error {
	t.cancel()
	err := errors.Join(t.listener.Close(), t.packetConn.Close())
	t.running.Wait()
	return err
}
