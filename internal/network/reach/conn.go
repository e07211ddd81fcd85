package reach

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	// directPeriod is how often a Conn that goes through a server retries the node's own
	// address.
	directPeriod = 30 * time.Second
	// drainTime is how often a replaced link is checked for calls. It is closed once it has
	// none.
	drainTime = time.Minute
)

// Conn is a gRPC connection to one node. It connects on demand, and replaces its underlying connection, the link, if that
// breaks. If the node's address does not work, the link is a detour through a server that the user has named. If Conn cannot
// connect, the call fails with Unavailable, or with FailedPrecondition if the node was replaced by one of another cluster.
type Conn struct {
	connector *Connector
	purpose   Purpose
	received  func(bytes int)

	// ctx is canceled by Close.
	ctx    context.Context
	cancel context.CancelFunc

	mu     sync.Mutex // mu guards the fields below.
	target Target
	link   *link
	// dialing is nil unless the Conn is connecting.
	dialing *dialAttempt
}

// dialAttempt is a connection attempt whose result several calls wait for.
type dialAttempt struct {
	done chan struct{}
	link *link
	err  error
}

// Conn returns a connection that has sent nothing yet. If received is not nil, it is called as bytes arrive.
func (c *Connector) Conn(target Target, purpose Purpose, received func(bytes int)) *Conn {
	conn := &Conn{connector: c, purpose: purpose, received: received, target: target}
	conn.ctx, conn.cancel = context.WithCancel(c.ctx)
	return conn
}

// SetTarget sets the node that later calls are meant for. It ignores a target that has only an address and names no
// node. The address must be the same as before.
func (c *Conn) SetTarget(target Target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !target.isServer() {
		c.target = target
	}
}

// Invoke implements grpc.ClientConnInterface.
func (c *Conn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	l, err := c.waitForLink(ctx)
	if err != nil {
		return err
	}
	l.calls.Add(1)
	defer l.calls.Add(-1)
	return l.cc.Invoke(ctx, method, request, response, options...)
}

// NewStream implements grpc.ClientConnInterface.
func (c *Conn) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	l, err := c.waitForLink(ctx)
	if err != nil {
		return nil, err
	}
	stream, err := l.cc.NewStream(ctx, d, method, options...)
	if err == nil && !slices.Contains(c.connector.options.ResumableMethods, method) {
		l.calls.Add(1)
		context.AfterFunc(stream.Context(), func() { l.calls.Add(-1) })
	}
	return stream, err
}

// Close ends the connection and its calls.
func (c *Conn) Close() error {
	c.cancel()
	c.mu.Lock()
	l := c.link
	c.mu.Unlock()
	return l.Close()
}

var errClosed = status.Error(codes.Canceled, "the connection is closed")

// waitForLink waits for a link to the target.
func (c *Conn) waitForLink(ctx context.Context) (*link, error) {
	l, d, target := c.linkOrDialing()
	if l != nil {
		return l, nil
	}
	select {
	case <-d.done:
		if d.err == nil && !d.link.serves(target) { // The link has broken, or was dialed before a call of SetTarget.
			return nil, status.Error(codes.Unavailable, errLost.Error())
		}
		return d.link, d.err
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	case <-c.ctx.Done():
		return nil, errClosed
	}
}

func (c *Conn) linkOrDialing() (*link, *dialAttempt, Target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	target := c.target
	if c.link != nil && c.link.serves(target) {
		return c.link, nil, target
	}
	if c.dialing == nil {
		d := &dialAttempt{done: make(chan struct{})}
		c.dialing = d
		if c.ctx.Err() == nil {
			c.connector.background(func() { c.dial(d, target) })
		}
	}
	return nil, c.dialing, target
}

func (c *Conn) dial(d *dialAttempt, target Target) {
	ctx := c.ctx
	if connectWait := c.connector.connectWait(); connectWait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, connectWait)
		defer cancel()
	}
	d.link, d.err = c.connector.connect(ctx, spareKey{target, c.purpose})
	var unused *link
	c.mu.Lock()
	if d.err == nil || !c.link.isReady() { // A link to another node at this address may still be needed.
		unused = c.use(d.link)
	}
	c.dialing = nil
	c.mu.Unlock()
	close(d.done)
	if d.err == nil && d.link.isDetour {
		c.connector.background(func() { c.leaveDetour(d.link) })
	}
	c.drain(unused)
}

// use makes the link l, which may be nil, the one for later calls. It returns the link that the caller
// must close. The caller holds mu.
func (c *Conn) use(l *link) (unused *link) {
	if c.ctx.Err() != nil {
		return l
	}
	if l != nil {
		l.owner.Store(c)
	}
	unused = c.link
	c.link = l
	return unused
}

// replace is like use, but only if old is still the current link.
func (c *Conn) replace(old, l *link) (unused *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.link != old {
		return l
	}
	return c.use(l)
}

// drain closes a link, which may be nil, when its calls have ended or the Conn is closed.
func (c *Conn) drain(l *link) {
	defer l.Close()
	for l.isReady() && l.calls.Load() > 0 {
		if tick.Sleep(c.ctx, drainTime) != nil {
			return
		}
	}
}

// leaveDetour switches from a detour to a direct link once the node's own address works.
// Otherwise a short fault would burden a server permanently.
func (c *Conn) leaveDetour(detour *link) {
	for tick.Sleep(c.ctx, directPeriod) == nil && detour.isReady() {
		if direct, err := c.connector.find(c.ctx, detour.target, plan{}); err == nil {
			unused := c.replace(detour, direct)
			_ = tick.Sleep(c.ctx, drainTime) // A call may have chosen the detour without being counted yet.
			c.drain(unused)
			return
		}
	}
}
