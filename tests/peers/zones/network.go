package zones

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
)

const (
	// Count is the number of zones. They are numbered from 0.
	Count = 3
	// self is the number that stands for this process.
	self = Count
	// mtu is that of jumbo frames. Smaller packets would cost the processors too much.
	mtu = 9000
	// subnet begins all addresses.
	subnet = "10.77.0."
)

// Host returns the IP address of a zone.
func Host(zone int) string { return fmt.Sprint(subnet, zone+1) }

// Network connects the zones and this process.
type Network struct {
	namespaces [Count]*os.File
	devices    [Count + 1]*os.File
	links      [Count][Count]*link
	shape      atomic.Pointer[Shape]
	stop       context.CancelFunc
	carrying   sync.WaitGroup
}

// New creates the zones. The process must have called [Isolate].
func New() (_ *Network, err error) {
	ctx, stop := context.WithCancel(context.Background())
	n := &Network{stop: stop}
	n.SetShape(Shape{})
	n.devices[self], err = openDevice(Host(self))
	for zone := 0; zone < Count && err == nil; zone++ {
		n.namespaces[zone], n.devices[zone], err = newNamespace(Host(zone))
	}
	if err != nil {
		n.Close()
		return nil, fmt.Errorf("create the zones: %w", err)
	}
	for from := range Count {
		for to := range Count {
			n.links[from][to] = newLink()
			n.carrying.Go(func() { n.links[from][to].deliver(ctx, n.devices[to]) })
		}
	}
	for from := range n.devices {
		n.carrying.Go(func() { n.route(from) })
	}
	return n, nil
}

// route passes on the packets of a device until it is closed.
func (n *Network) route(from int) {
	// An IPv4 header without options ends with the destination.
	const headerBytes = 20
	buffer := make([]byte, mtu)
	for {
		size, err := n.devices[from].Read(buffer)
		if err != nil {
			return
		}
		isIPv4 := size >= headerBytes && buffer[0]>>4 == 4
		switch to := int(buffer[headerBytes-1]) - 1; {
		case !isIPv4 || to < 0 || to > self:
		case from == self || to == self:
			n.devices[to].Write(buffer[:size])
		default:
			n.links[from][to].send(buffer[:size], *n.shape.Load())
		}
	}
}

// Close removes the network.
func (n *Network) Close() {
	n.stop()
	for _, file := range append(n.devices[:], n.namespaces[:]...) {
		file.Close()
	}
	n.carrying.Wait()
}

// SetShape changes all links.
func (n *Network) SetShape(s Shape) { n.shape.Store(&s) }

// Bytes returns how much a link has delivered, including the headers of TCP and IP.
func (n *Network) Bytes(from, to int) int64 { return n.links[from][to].deliveredBytes.Load() }

// TotalBytes returns the sum of Bytes for all links.
func (n *Network) TotalBytes() (sum int64) {
	for from := range Count {
		for to := range Count {
			sum += n.Bytes(from, to)
		}
	}
	return sum
}

// Command returns a command line that runs the given one in a zone.
func (n *Network) Command(zone int, line ...string) []string {
	return append([]string{"nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), n.namespaces[zone].Fd())}, line...)
}

// Connect returns both ends of a new TCP connection between two zones.
func (n *Network) Connect(ctx context.Context, from, to int) (dialed, accepted net.Conn, err error) {
	var listener net.Listener
	if err := inNamespace(n.namespaces[to], func() (err error) {
		listener, err = net.Listen("tcp", Host(to)+":0")
		return err
	}); err != nil {
		return nil, nil, err
	}
	defer listener.Close()
	defer context.AfterFunc(ctx, func() { listener.Close() })()
	if err := inNamespace(n.namespaces[from], func() (err error) {
		dialed, err = new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
		return err
	}); err != nil {
		return nil, nil, err
	}
	if accepted, err = listener.Accept(); err != nil {
		return nil, nil, errors.Join(err, dialed.Close())
	}
	return dialed, accepted, nil
}
