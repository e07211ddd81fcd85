package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/network/reach"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// ConnectTimeout limits the time for connecting to one server, because there may be others to try.
const ConnectTimeout = 3 * time.Second

// DialFunc replaces TCP as the way to open connections.
type DialFunc func(ctx context.Context, addr string) (net.Conn, error)

// options returns the options that make gRPC use d. There are none if d is nil.
func (d DialFunc) options() []grpc.DialOption {
	if d == nil {
		return nil
	}
	return []grpc.DialOption{grpc.WithContextDialer(d)}
}

// connect returns a connection that is ready for calls. If the server cannot be reached, the
// error is an *unreachableError.
func (c *Client) connect(ctx context.Context, server string, creds credentials.TransportCredentials) (*grpc.ClientConn, error) {
	own, err := c.dialOptions()
	if err != nil {
		return nil, err
	}
	options := append(wire.DialOptions(), grpc.WithContextDialer(reach.DialTCP))
	options = append(options, own...)
	if c.Rescue {
		options = append(options, wire.NodeDialOptions()...)
	}
	conn, err := grpc.NewClient("passthrough:///"+server, append(options,
		grpc.WithTransportCredentials(creds),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limits.MessageBytesMax)))...)
	if err != nil {
		return nil, err
	}
	attemptCtx, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if state != connectivity.TransientFailure && conn.WaitForStateChange(attemptCtx, state) {
			continue
		}
		// gRPC reveals why a connection failed only in the error of a call. This call has no side effects.
		_, err := flotillav1.NewClusterClient(conn).GetMap(attemptCtx, &flotillav1.GetMapRequest{AnyHash: true})
		if conn.GetState() == connectivity.Ready {
			break
		}
		conn.Close()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, c.whyUnreachable(ctx, server, status.Convert(err).Message())
	}
	return conn, nil
}

// unreachableError is the error for a server that cannot be connected to.
type unreachableError struct {
	server string
	reason string
	// refused is true if nothing listens on the port. A node may be about to start there.
	refused bool
	// transient is true if the problem may go away soon.
	transient bool
}

func (u *unreachableError) Error() string { return u.server + ": " + u.reason }

// whyUnreachable probes a server to explain why a connection failed. message is the error text from gRPC.
func (c *Client) whyUnreachable(ctx context.Context, server, message string) *unreachableError {
	p := probe(ctx, c.Dial, server)
	isSilent := p.err == nil && (p.plain == protocolNone || p.plain == protocolTurnedAway)
	u := &unreachableError{server: server, refused: p.isRefused(), transient: isTimeout(p.err) || isSilent}
	u.reason = portAdvice(server, p, c.TLS.Given())
	if u.reason == "" && c.TLS.Given() {
		u.reason = certificateAdvice(message)
	}
	if u.reason == "" {
		u.reason = message
		u.transient = true
	}
	return u
}

// allUnreachable combines the errors of all servers into one.
func allUnreachable(all []*unreachableError) error {
	var refused, others []string
	for _, u := range all {
		if u.refused {
			refused = append(refused, u.server)
		} else {
			others = append(others, u.Error())
		}
	}
	if len(refused) > 0 {
		others = append(others, fmt.Sprintf("no node is running at %s: start it, or name a running node with --server. To try Flotilla, run flotilla dev", strings.Join(refused, ", ")))
	}
	return errors.New(strings.Join(others, "; "))
}

// headStart is how long a server gets to connect before the next one is dialed too.
const headStart = 250 * time.Millisecond

// eachServer connects to the servers in turn and passes each connection to the function use, until that returns true.
// It closes each connection after the call. A slow or dead server does not delay the next ones. It returns the
// unreachable servers, or nil if the function returned true.
func (c *Client) eachServer(ctx context.Context, use func(server string, conn *grpc.ClientConn) bool) ([]*unreachableError, error) {
	servers, err := c.Servers()
	if err != nil {
		return nil, err
	}
	creds, err := c.credentials()
	if err != nil {
		return nil, err
	}
	type attempt struct {
		server string
		conn   *grpc.ClientConn
		err    error
	}
	attempts := make(chan attempt)
	connecting := 0
	ctx, cancel := context.WithCancel(ctx)
	defer func() { // Close the connections that are still being dialed.
		cancel()
		for ; connecting > 0; connecting-- {
			if a := <-attempts; a.conn != nil {
				a.conn.Close()
			}
		}
	}()
	dialTimer := time.NewTimer(0)
	defer dialTimer.Stop()
	var dialErrors []*unreachableError
	for len(servers) > 0 || connecting > 0 {
		select {
		case <-dialTimer.C:
			if len(servers) == 0 {
				continue
			}
			server := servers[0]
			servers = servers[1:]
			connecting++
			go func() {
				conn, err := c.connect(ctx, server, creds)
				attempts <- attempt{server, conn, err}
			}()
			dialTimer.Reset(headStart)
		case a := <-attempts:
			connecting--
			dialTimer.Reset(0)
			var u *unreachableError
			if errors.As(a.err, &u) {
				dialErrors = append(dialErrors, u)
				continue
			} else if a.err != nil {
				return nil, a.err
			}
			done := use(a.server, a.conn)
			a.conn.Close()
			if done {
				return nil, nil
			}
		}
	}
	return dialErrors, nil
}
