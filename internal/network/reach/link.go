package reach

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// link is one established gRPC connection, whose other end has been asked which node it is. It never reconnects: a Conn
// replaces a broken link. In this file, a server is an address that the user has named, where any node may respond.
type link struct {
	cc *grpc.ClientConn
	// tunnel carries the connection, or is nil.
	tunnel *tunnel
	// identity is what the node has said about itself. It is nil if the server is no node, and lacks that call.
	identity *flotillav1.NodeIdentity
	// target is the node for which the link was chosen.
	target Target
	// isDetour is true if the link was made through a server, and not through the target's address.
	isDetour bool
	// calls counts the calls in progress, except for resumable streams.
	calls atomic.Int64
	// owner is the Conn that is notified of received bytes.
	owner atomic.Pointer[Conn]
}

// open connects to an address, through a tunnel unless that is nil, and asks the node to
// identify itself. It takes over the tunnel.
func (c *Connector) open(ctx context.Context, addr string, viaTunnel *tunnel) (*link, error) {
	if viaTunnel != nil { // Tunnels have their own pauses.
		return c.identify(ctx, addr, viaTunnel, func() {})
	}
	if err := c.dialBackoff.check(addr); err != nil {
		return nil, err
	}
	began := time.Now()
	var dialTime atomic.Int64
	l, err := c.identify(ctx, addr, nil, func() {
		dialTime.Store(int64(time.Since(began)))
		c.dialBackoff.recordAccepted(addr)
		c.connectAhead(addr, time.Since(began))
	})
	if err == nil {
		c.dialBackoff.recordResponse(addr, time.Since(began)-time.Duration(dialTime.Load()))
	} else if ctx.Err() == nil {
		c.dialBackoff.recordFailure(addr, err)
	}
	return l, err
}

// identify is like open, without the backoff. It calls the function onConnected when the socket is connected.
func (c *Connector) identify(ctx context.Context, addr string, viaTunnel *tunnel, onConnected func()) (*link, error) {
	l := &link{tunnel: viaTunnel}
	creds := &sealableCredentials{onConnected: onConnected, TransportCredentials: CountingCredentials(c.options.Credentials, l.countReceived)}
	addrsToSkip := c.history.failures(addr) // An address may accept connections and then never respond.
	options := slices.Concat([]grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: attemptTimeout}),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return c.network.dial(ctx, addr, addrsToSkip)
		}),
	}, c.options.DialOptions)
	if viaTunnel != nil {
		options = append(options, grpc.WithContextDialer(viaTunnel.dial))
	}
	var err error
	l.cc, err = grpc.NewClient("passthrough:///"+addr, options...)
	if err == nil {
		l.identity, err = flotillav1.NewTunnelsClient(l.cc).Identify(probeContext(ctx), new(flotillav1.IdentifyRequest), grpc.WaitForReady(false))
	}
	if err != nil && status.Code(err) != codes.Unimplemented {
		l.Close()
		return nil, status.Error(codes.Unavailable, status.Convert(err).Message())
	}
	creds.sealed.Store(true)
	return l, nil
}

func probeContext(ctx context.Context) context.Context {
	return context.WithValue(ctx, probeKey{}, true)
}

var (
	errOtherCluster = status.Error(codes.FailedPrecondition, "the address leads to a node of another cluster")
	errOtherNode    = status.Error(codes.Unavailable, "the address leads to another node")
)

// check returns an error unless the link leads to the target.
func (l *link) check(target Target) error {
	if l.leadsTo(target) {
		return nil
	}
	if cluster := l.identity.GetClusterId(); cluster != "" && cluster != target.ClusterID {
		return errOtherCluster
	}
	return errOtherNode
}

// leadsTo reports whether the node has identified itself as the target. Any node will do if the target is a server.
func (l *link) leadsTo(target Target) bool {
	if target.isServer() {
		return true
	}
	return l.identity.GetClusterId() == target.ClusterID && (target.Node == 0 || l.identity.GetNode() == target.Node)
}

func (l *link) isReady() bool { return l != nil && l.cc.GetState() == connectivity.Ready }

// serves reports whether the link still works, and can be used for a target.
func (l *link) serves(target Target) bool {
	isUnidentifiedServer := l.identity == nil && l.target.isServer()
	return l.isReady() && (l.target == target || l.leadsTo(target) || isUnidentifiedServer)
}

func (l *link) countReceived(bytes int) {
	if c := l.owner.Load(); c != nil && c.received != nil {
		c.received(bytes)
	}
}

// Close ends the connection and its calls. It does nothing if l is nil or closed.
func (l *link) Close() error {
	if l == nil {
		return nil
	}
	if l.tunnel != nil {
		l.tunnel.close()
	}
	if l.cc != nil {
		l.cc.Close()
	}
	return nil
}
