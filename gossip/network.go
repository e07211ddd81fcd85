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

// packetBytesMax is the largest packet of UDP.
const packetBytesMax = 65_535

// overNetwork implements memberlist.Transport on a Network.
type overNetwork struct {
	network  Network
	at       netip.AddrPort
	listener net.Listener
	port     net.PacketConn

	streams chan net.Conn
	packets chan *memberlist.Packet
	ctx     context.Context // done at Shutdown
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// openOver opens the ports for streams and packets, which have the same number.
func openOver(network Network, addr string) (*overNetwork, error) {
	listener, err := network.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, err
	}
	t := &overNetwork{network: network, listener: listener, streams: make(chan net.Conn), packets: make(chan *memberlist.Packet)}
	t.at, err = netip.ParseAddrPort(listener.Addr().String())
	if err == nil {
		t.port, err = network.ListenPacket(context.Background(), "udp", t.at.String())
	}
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.running.Go(t.accept)
	t.running.Go(t.receive)
	return t, nil
}

// retryPause is how long a port rests after an error, such as a lack of files.
const retryPause = 100 * time.Millisecond

// rest waits after an error of a port, and reports whether to try again.
func (t *overNetwork) rest() bool {
	select {
	case <-t.ctx.Done():
		return false
	case <-time.After(retryPause):
		return true
	}
}

func (t *overNetwork) accept() {
	for {
		conn, err := t.listener.Accept()
		if err != nil {
			if !t.rest() {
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

func (t *overNetwork) receive() {
	buffer := make([]byte, packetBytesMax)
	for {
		n, from, err := t.port.ReadFrom(buffer)
		if err != nil && !t.rest() {
			return
		}
		if err != nil || n == 0 {
			continue
		}
		select {
		case t.packets <- &memberlist.Packet{Buf: bytes.Clone(buffer[:n]), From: from, Timestamp: time.Now()}:
		case <-t.ctx.Done():
		}
	}
}

func (t *overNetwork) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	addr, err := netip.ParseAddr(ip)
	return addr.Unmap().AsSlice(), port, err
}

func (t *overNetwork) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := netip.ParseAddrPort(addr)
	if err == nil {
		_, err = t.port.WriteTo(b, net.UDPAddrFromAddrPort(to))
	}
	return time.Now(), err
}

func (t *overNetwork) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.ctx, timeout)
	defer cancel()
	return t.network.DialContext(ctx, "tcp", addr)
}

func (t *overNetwork) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *overNetwork) StreamCh() <-chan net.Conn           { return t.streams }

func (t *overNetwork) Shutdown() error {
	t.cancel()
	err := errors.Join(t.listener.Close(), t.port.Close())
	t.running.Wait()
	return err
}
