package client

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/internal/network/reach"
)

// watchDialer makes connections for watches, subscriptions and announcements. Calls use other connections, so that a
// watch that is not read cannot block them.
type watchDialer interface {
	// dialWatches returns a connection to a node. It may connect later, with the first stream.
	dialWatches(to Target) (channel, *traffic, error)
}

// watchDialerOf returns the watchDialer of a client, or nil if it has none.
func watchDialerOf(o *Options) watchDialer {
	if options := o.node().WatchOptions; options != nil {
		return nodeWatchDialer(options)
	}
	d, _ := o.Dialer.(watchDialer) // A program's own Dialer has the method if it embeds a GRPCDialer.
	return d
}

// nodeWatchDialer is the watchDialer of a client inside a node.
type nodeWatchDialer func() (credentials.TransportCredentials, []grpc.DialOption)

func (options nodeWatchDialer) dialWatches(to Target) (channel, *traffic, error) {
	var d GRPCDialer
	d.Credentials, d.Options = options()
	return d.dialWatches(to)
}

const (
	// watchConnStreamsMax limits the streams on one connection. A node allows 1,024, and gRPC blocks any beyond that.
	watchConnStreamsMax = 1000
	// watchConnIdleMax is how long a connection without streams stays open for the next watch.
	watchConnIdleMax = 10 * time.Second
)

// watchConns are the connections that watches share, usually one for each node.
type watchConns struct {
	// mu guards byAddr, and the fields streamCount and idleTimer of each connection.
	mu     sync.Mutex
	byAddr map[string][]*watchConn
}

type watchConn struct {
	channel
	traffic     *traffic
	addr        string
	streamCount int
	// idleTimer closes the connection. It is nil while there are streams.
	idleTimer *time.Timer
}

// acquire returns a connection to the target for one more stream. The caller must pass it to release or releaseHealthy.
func (s *watchConns) acquire(d watchDialer, target Target) (*watchConn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn := s.reuse(target.Addr)
	if conn == nil {
		cc, incoming, err := d.dialWatches(target)
		if err != nil {
			return nil, err
		}
		if s.byAddr == nil {
			s.byAddr = make(map[string][]*watchConn)
		}
		conn = &watchConn{channel: cc, traffic: incoming, addr: target.Addr}
		s.byAddr[target.Addr] = append(s.byAddr[target.Addr], conn)
	}
	if cc, ok := conn.channel.(*reach.Conn); ok {
		// Update the expected node. The connection may have been made for an address in Options.Servers, or for a
		// node that had the address before.
		cc.SetTarget(target.reach())
	}
	conn.streamCount++
	return conn, nil
}

// reuse returns a connection that has room for a stream, or nil. The lock must be held.
func (s *watchConns) reuse(addr string) *watchConn {
	for _, conn := range s.byAddr[addr] {
		if conn.streamCount < watchConnStreamsMax {
			conn.stopIdling()
			return conn
		}
	}
	return nil
}

func (c *watchConn) stopIdling() {
	if c.idleTimer != nil {
		c.idleTimer.Stop()
		c.idleTimer = nil
	}
}

// release undoes acquire, and closes the connection if it has no other stream. If isUnusable is true, for example
// because the node has gone silent, no later watch uses the connection.
func (s *watchConns) release(conn *watchConn, isUnusable bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn.streamCount--
	if isUnusable || conn.streamCount == 0 {
		s.retire(conn)
	}
}

// releaseHealthy undoes acquire for a connection that has not failed. It stays open for a while even without streams.
func (s *watchConns) releaseHealthy(conn *watchConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn.streamCount--
	if conn.streamCount > 0 {
		return
	}
	if !slices.Contains(s.byAddr[conn.addr], conn) {
		conn.Close()
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(watchConnIdleMax, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if conn.idleTimer == timer {
			s.retire(conn)
		}
	})
	conn.idleTimer = timer
}

// retire keeps later watches from using a connection, and closes it if it has no streams. The lock must be held.
func (s *watchConns) retire(conn *watchConn) {
	s.byAddr[conn.addr] = slices.DeleteFunc(s.byAddr[conn.addr], func(c *watchConn) bool { return c == conn })
	if len(s.byAddr[conn.addr]) == 0 {
		delete(s.byAddr, conn.addr)
	}
	if conn.streamCount == 0 {
		conn.stopIdling()
		conn.Close()
	}
}

// close retires all connections.
func (s *watchConns) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, conns := range s.byAddr {
		for _, conn := range slices.Clone(conns) {
			s.retire(conn)
		}
	}
}
