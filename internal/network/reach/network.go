package reach

import (
	"context"
	"net"
	"time"
)

// headStart is how long one route to a node is tried alone. RFC 8305, section 5, recommends
// this value.
const headStart = 250 * time.Millisecond

// network resolves names and opens sockets.
type network struct {
	lookUp func(ctx context.Context, host string) ([]string, error)
	open   func(ctx context.Context, network, addr string) (net.Conn, error)
}

func systemNetwork() network {
	return network{net.DefaultResolver.LookupHost, new(net.Dialer).DialContext}
}

// DialTCP connects to the first address of a host that responds. A net.Dialer would wait for seconds at a silent one.
func DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	return systemNetwork().dial(ctx, addr, 0)
}

// dial is like DialTCP, but moves the given number of the host's addresses from the front to the end of the order in
// which it tries them.
func (n network) dial(ctx context.Context, addr string, addrsToSkip int) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return n.open(ctx, "tcp", addr)
	}
	ips, err := n.lookUp(ctx, host)
	if err == nil && len(ips) == 0 {
		err = &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return race(ctx, len(ips), headStart, func(ctx context.Context, i int) (net.Conn, error) {
		return n.open(ctx, "tcp", net.JoinHostPort(ips[(addrsToSkip+i)%len(ips)], port))
	})
}
