package admitrpc

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

const (
	// connBytes is the heap and stack memory of an idle connection, without its read buffer.
	connBytes = 24 << 10
	// tlsBytes is the additional memory of a TLS connection.
	tlsBytes = 16 << 10
)

// handshake wraps credentials, and replaces their server handshake.
type handshake struct {
	credentials.TransportCredentials
	accept func(net.Conn) (*Conn, error)
}

// ServerHandshake implements credentials.TransportCredentials.
func (h handshake) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, err := h.accept(raw)
	if err != nil {
		return nil, nil, err
	}
	return c, c.auth, nil
}

func alreadyAccepted(c net.Conn) (*Conn, error) { return c.(*Conn), nil }

// accept admits the connection of a client, or passes that of a node to the other server.
func (s *Server) accept(raw net.Conn) (*Conn, error) {
	securedConn, auth, err := s.options.Credentials.ServerHandshake(raw)
	if err != nil {
		return nil, err
	}
	if s.options.MayBeNode == nil {
		return s.Connect(securedConn, auth)
	}
	if err := s.greet(securedConn); err != nil {
		return nil, err
	}
	dialer, preface, err := wire.ReadPreface(securedConn)
	if err != nil {
		return nil, err
	}
	c := &Conn{Conn: securedConn, server: s, auth: auth, unread: preface, windowBytes: s.options.WindowBytes}
	if !s.options.MayBeNode(dialer) {
		return c, c.register()
	}
	c.windowBytes = wire.StreamWindowBytes
	s.nodeConns.Deliver(c)
	return nil, credentials.ErrConnDispatched
}

// emptySettings is an HTTP/2 SETTINGS frame that changes nothing.
const emptySettings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"

// greet sends the server's preface early, so that the peer can begin its calls before one
// of the two servers is chosen. That saves a round trip on a relayed connection. A node
// that may soon refuse connections does not greet. A client that it refuses has then begun
// no call, and so knows that its requests had no effect.
func (s *Server) greet(c net.Conn) error {
	if gate := s.options.Gate; gate != nil {
		if stats := gate.Stats(); stats.Heap >= stats.Limit/10*7 || stats.Standing >= stats.StandingLimit/8*7 {
			return nil
		}
	}
	_, err := io.WriteString(c, emptySettings)
	return err
}

// Connect admits a client's connection after its handshake. The server does this itself for the connections that it
// serves. The caller must close the result. After an error it must close securedConn instead.
func (s *Server) Connect(securedConn net.Conn, auth credentials.AuthInfo) (*Conn, error) {
	c := &Conn{Conn: securedConn, server: s, auth: auth, windowBytes: s.options.WindowBytes}
	return c, c.register()
}

// Conn is a connection whose bytes are counted.
type Conn struct {
	net.Conn
	server      *Server
	auth        credentials.AuthInfo
	windowBytes int
	// unread has the bytes that were read to select the server.
	unread []byte

	// registeredOwner is nil as long as the connection may belong to a node.
	registeredOwner atomic.Pointer[admit.Owner]
	closed          atomic.Bool

	// The first gRPC call on the connection sets the following fields.
	identified sync.Once
	fromNode   bool
	owner      *admit.Owner
	refusal    error

	// allowanceUsed is the part of the allowance that requests in progress use.
	allowanceUsed atomic.Int64
	// unsentBytes is the size of the replies that the client has not read.
	unsentBytes atomic.Int64
	uploads     uploads
	seats       seats
}

// register gives the connection an owner, if the node has memory for it.
func (c *Conn) register() error {
	o := &c.server.options
	bytes := connBytes + o.ReadBufferBytes
	if info, _ := c.auth.(credentials.TLSInfo); info.State.HandshakeComplete {
		bytes += tlsBytes
	}
	owner := o.Gate.Connect(o.Port, c.RemoteAddr().String(), c.evict)
	if err := owner.ReserveConnection(bytes); err != nil {
		owner.Close()
		c.server.refusalLog.Do(func() { o.Logger.Warn("closing new connections of clients", "port", o.Port, "error", err) })
		return Refusal(err)
	}
	c.registeredOwner.Store(owner)
	if c.closed.Load() {
		owner.Close()
	}
	return nil
}

// evict frees the memory that a stalled client holds. If possible, it refuses incomplete
// requests instead of disconnecting, so that the client learns that they had no effect.
func (c *Conn) evict() {
	if c.unsentBytes.Load() > admit.AllowanceMax || !c.uploads.abort() {
		c.disconnect()
	}
}

// disconnect closes the connection without blocking. Closing a TLS connection may wait for a write.
func (c *Conn) disconnect() { go c.Close() }

// identify determines from the first call whether a node or a client has opened the
// connection.
func (c *Conn) identify(ctx context.Context) {
	o := &c.server.options
	if o.IsNode != nil && o.IsNode(ctx) {
		c.fromNode = true
		c.registeredOwner.Swap(nil).Close()
		return
	}
	if c.registeredOwner.Load() == nil {
		c.refusal = c.register()
		if c.refusal != nil {
			c.disconnect()
			return
		}
	}
	c.owner = c.registeredOwner.Load()
	c.owner.SetUser(o.User(ctx))
	if agent := metadata.ValueFromIncomingContext(ctx, "user-agent"); len(agent) > 0 {
		c.owner.SetName(agent[0])
	}
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (n int, err error) {
	if len(c.unread) > 0 {
		n = copy(b, c.unread)
		c.unread = c.unread[n:]
	} else {
		n, err = c.Conn.Read(b)
	}
	c.registeredOwner.Load().CountReceived(n)
	return n, err
}

// Write implements net.Conn. It writes in pieces, so that the gate can tell a slow client from a stalled one.
func (c *Conn) Write(b []byte) (written int, err error) {
	for piece := range slices.Chunk(b, admit.AllowanceMax) {
		n, err := c.Conn.Write(piece)
		c.registeredOwner.Load().CountSent(n)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.closed.Store(true)
	c.registeredOwner.Load().Close()
	c.seats.close()
	return c.Conn.Close()
}

// connAddr is a local address with a pointer to its connection. gRPC offers no other cheap
// way from a call to its connection.
type connAddr struct {
	net.Addr
	conn *Conn
}

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return connAddr{c.Conn.LocalAddr(), c} }

// Peer describes the client as gRPC does. A call that does not come through gRPC needs it in its context.
func (c *Conn) Peer() *peer.Peer {
	return &peer.Peer{Addr: c.RemoteAddr(), LocalAddr: c.LocalAddr(), AuthInfo: c.auth}
}

func connOf(ctx context.Context) *Conn {
	client, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	addr, _ := client.LocalAddr.(connAddr)
	return addr.conn
}
