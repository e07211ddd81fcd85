package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/reach"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// connectTimeout bounds the connection to one server. There may be others to try.
const connectTimeout = 3 * time.Second

// dialFunc opens a connection in the place of TCP.
type dialFunc func(ctx context.Context, addr string) (net.Conn, error)

// options makes gRPC use d, unless it is nil.
func (d dialFunc) options() []grpc.DialOption {
	if d == nil {
		return nil
	}
	return []grpc.DialOption{grpc.WithContextDialer(d)}
}

// connect returns a connection that is ready for calls. If the server cannot be reached, the
// error is an *unreachable.
func (g *globals) connect(ctx context.Context, server string, creds credentials.TransportCredentials) (*grpc.ClientConn, error) {
	options := append(wire.DialOptions(), grpc.WithContextDialer(reach.DialTCP))
	options = append(options, g.dial.options()...)
	if g.rescue {
		options = append(options, wire.NodeDialOptions()...)
	}
	conn, err := grpc.NewClient("passthrough:///"+server, append(options,
		grpc.WithTransportCredentials(creds),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limits.MessageBytesMax)))...)
	if err != nil {
		return nil, err
	}
	attempt, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if state != connectivity.TransientFailure && conn.WaitForStateChange(attempt, state) {
			continue
		}
		// The error of a call says why there is no connection. This call changes nothing.
		_, err := flotillav1.NewClusterClient(conn).GetMap(attempt, new(flotillav1.GetMapRequest))
		if conn.GetState() == connectivity.Ready {
			break
		}
		conn.Close()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, g.whyUnreachable(ctx, server, status.Convert(err).Message())
	}
	return conn, nil
}

// unreachable says why there is no connection to a server.
type unreachable struct {
	server  string
	reason  string
	refused bool // nothing listens there yet; a node may be starting
	passing bool // it may pass soon
}

func (u *unreachable) Error() string { return u.server + ": " + u.reason }

// whyUnreachable explains why a connection to a server failed with message.
func (g *globals) whyUnreachable(ctx context.Context, server, message string) *unreachable {
	p := lookAt(ctx, g.dial, server)
	u := &unreachable{server: server, refused: p.isRefused(), passing: isTimeout(p.err) || p.err == nil && p.plain == protocolNone}
	u.reason = portAdvice(server, p, g.tls.Given())
	if u.reason == "" {
		u.reason = certificateAdvice(message)
	}
	if u.reason == "" {
		u.reason, u.passing = message, true
	}
	return u
}

// noServer returns the error that none of the servers can be reached.
func noServer(all []*unreachable) error {
	var deserted, others []string
	for _, u := range all {
		if u.refused {
			deserted = append(deserted, u.server)
		} else {
			others = append(others, u.Error())
		}
	}
	if len(deserted) > 0 {
		others = append(others, fmt.Sprintf("no node is running at %s: start it, or name a running node with --server. To try Flotilla, run flotilla dev", strings.Join(deserted, ", ")))
	}
	return errors.New(strings.Join(others, "; "))
}

// newClient returns a client of the nodes in --server.
func (g *globals) newClient(options client.Options) (*client.Client, error) {
	var err error
	options.Servers, err = g.servers()
	if err != nil {
		return nil, err
	}
	options.Credentials, err = g.credentials()
	if err != nil {
		return nil, err
	}
	options.Dialer = &client.GRPCDialer{Credentials: options.Credentials, Options: g.dial.options()}
	return client.New(options)
}

// A client retries until its deadline, because nodes come and go. A command should not wait
// if no server can be reached, so it checks that itself: first after reachFirst, when most
// commands are done, and then every reachAgain. A closed port gets startGrace to open, because
// its node may be starting. If the user gave --timeout, the port gets all of that time.
const (
	reachFirst = 100 * time.Millisecond
	reachAgain = 100 * time.Millisecond
	startGrace = 500 * time.Millisecond
)

// whileReachable runs do, which uses c. If no server can be reached and none is likely to come
// up, it ends do early and returns the reason.
func (g *globals) whileReachable(ctx context.Context, c *client.Client, patient bool, do func(context.Context) error) error {
	working, stop := context.WithCancel(ctx)
	defer stop()
	looking, stopLooking := context.WithCancel(ctx)
	defer stopLooking()
	ended, found := make(chan struct{}), make(chan error, 1)
	go func() {
		err := g.awaitServer(looking, c, patient, ended)
		if err != nil {
			stop()
		}
		found <- err
	}()
	err := do(working)
	close(ended)
	if !errors.Is(err, client.ErrUnavailable) {
		stopLooking()
	}
	if why := <-found; why != nil && err != nil {
		return why
	}
	return explain(ctx, g, err)
}

// awaitServer returns nil as soon as c has a shard map, a server can be reached, or ctx
// ends. It returns an error if no server can be reached and either none is likely to come up or
// ended is closed.
func (g *globals) awaitServer(ctx context.Context, c *client.Client, patient bool, ended <-chan struct{}) (last error) {
	began := time.Now()
	for pause := reachFirst; ; pause = reachAgain {
		select {
		case <-time.After(pause):
		case <-ended:
			return last
		case <-ctx.Done():
			return nil
		}
		if c.Map() != nil {
			return nil
		}
		all := g.tryServers(ctx)
		if len(all) == 0 || ctx.Err() != nil || c.Map() != nil {
			return nil
		}
		last = noServer(all)
		if !slices.ContainsFunc(all, func(u *unreachable) bool {
			return u.passing || u.refused && (patient || time.Since(began) < startGrace)
		}) {
			return last
		}
	}
}

// waitMap waits until c has a shard map and can be used.
func (g *globals) waitMap(ctx context.Context, c *client.Client) error {
	return g.whileReachable(ctx, c, false, func(ctx context.Context) error {
		_, err := c.WaitMap(ctx)
		return err
	})
}

// tryServers returns nil if a server can be reached, and otherwise the reason for each.
func (g *globals) tryServers(ctx context.Context) []*unreachable {
	all, err := g.eachServer(ctx, func(string, *grpc.ClientConn) bool { return true })
	if err != nil {
		return nil
	}
	return all
}

// headStart is how long a server may take to connect before the next one is tried too.
const headStart = 250 * time.Millisecond

// eachServer connects to the servers in turn and calls use with each connection until use
// returns true. It closes the connection after the call. A slow or dead server does not delay
// the next ones. It returns the servers that could not be reached, or none if use returned true.
func (g *globals) eachServer(ctx context.Context, use func(server string, conn *grpc.ClientConn) bool) ([]*unreachable, error) {
	servers, err := g.servers()
	if err != nil {
		return nil, err
	}
	creds, err := g.credentials()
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
	defer func() { // close the connections that are still being made
		cancel()
		for ; connecting > 0; connecting-- {
			if a := <-attempts; a.conn != nil {
				a.conn.Close()
			}
		}
	}()
	next := time.NewTimer(0)
	defer next.Stop()
	var missing []*unreachable
	for len(servers) > 0 || connecting > 0 {
		select {
		case <-next.C:
			if len(servers) == 0 {
				continue
			}
			server := servers[0]
			servers = servers[1:]
			connecting++
			go func() {
				conn, err := g.connect(ctx, server, creds)
				attempts <- attempt{server, conn, err}
			}()
			next.Reset(headStart)
		case a := <-attempts:
			connecting--
			next.Reset(0)
			var u *unreachable
			if errors.As(a.err, &u) {
				missing = append(missing, u)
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
	return missing, nil
}

// explain adds the reason and a remedy if a request failed because no node could serve it.
func explain(ctx context.Context, g *globals, err error) error {
	if ctx.Err() != nil {
		return err
	}
	if errors.Is(err, client.ErrNoQuorum) {
		return fmt.Errorf("%w; flotilla status shows which nodes are down", err)
	}
	if !errors.Is(err, client.ErrUnavailable) || errors.Is(err, client.ErrDamaged) {
		return err
	}
	if _, statusErr := getStatus(ctx, g, false); statusErr != nil && !errors.Is(statusErr, errUnknownCall) && !isDenied(statusErr) {
		return statusErr // it says why no node answers
	}
	return fmt.Errorf("%v; flotilla status shows what the cluster is waiting for", err)
}
