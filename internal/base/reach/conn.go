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
	// directPeriod is how often a Conn on a detour tries the node's own address.
	directPeriod = 30 * time.Second
	// drainTime is how often a line that has been replaced is checked for calls. It is closed when it has none.
	drainTime = time.Minute
)

// Conn is a gRPC connection to one node. It connects whenever a call needs that. If it cannot, the call fails with the
// code Unavailable, or with FailedPrecondition if the node has been replaced by one of another cluster.
type Conn struct {
	connector *Connector
	purpose   Purpose
	received  func(bytes int)

	ctx    context.Context // It ends with Close.
	cancel context.CancelFunc

	mu     sync.Mutex // It guards the following fields.
	target Target
	line   *line
	// dialing is nil unless the Conn is connecting.
	dialing *dialing
}

// dialing is a result that calls wait for together.
type dialing struct {
	done chan struct{}
	line *line
	err  error
}

// Conn returns a connection that has sent nothing yet. If received is not nil, it is called as bytes arrive.
func (c *Connector) Conn(to Target, purpose Purpose, received func(bytes int)) *Conn {
	conn := &Conn{connector: c, purpose: purpose, received: received, target: to}
	conn.ctx, conn.cancel = context.WithCancel(c.ctx)
	return conn
}

// Expect says which node later calls are for, if the target names one. The address must be the same as before.
func (c *Conn) Expect(to Target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !to.isServer() {
		c.target = to
	}
}

// Invoke implements grpc.ClientConnInterface.
func (c *Conn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	l, err := c.ready(ctx)
	if err != nil {
		return err
	}
	l.calls.Add(1)
	defer l.calls.Add(-1)
	return l.cc.Invoke(ctx, method, request, response, options...)
}

// NewStream implements grpc.ClientConnInterface.
func (c *Conn) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	l, err := c.ready(ctx)
	if err != nil {
		return nil, err
	}
	stream, err := l.cc.NewStream(ctx, d, method, options...)
	if err == nil && !slices.Contains(c.connector.options.Resumable, method) {
		l.calls.Add(1)
		context.AfterFunc(stream.Context(), func() { l.calls.Add(-1) })
	}
	return stream, err
}

// Close ends the connection and its calls.
func (c *Conn) Close() error {
	c.cancel()
	c.mu.Lock()
	l := c.line
	c.mu.Unlock()
	return l.Close()
}

var errClosed = status.Error(codes.Canceled, "the connection is closed")

// ready waits for a line to the target.
func (c *Conn) ready(ctx context.Context) (*line, error) {
	l, d, to := c.lineOrDialing()
	if l != nil {
		return l, nil
	}
	select {
	case <-d.done:
		if d.err == nil && !d.line.serves(to) { // It has broken, or was dialed before a call of Expect.
			return nil, status.Error(codes.Unavailable, errLost.Error())
		}
		return d.line, d.err
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	case <-c.ctx.Done():
		return nil, errClosed
	}
}

func (c *Conn) lineOrDialing() (*line, *dialing, Target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	to := c.target
	if c.line != nil && c.line.serves(to) {
		return c.line, nil, to
	}
	if c.dialing == nil {
		d := &dialing{done: make(chan struct{})}
		c.dialing = d
		if c.ctx.Err() == nil {
			c.connector.background(func() { c.dial(d, to) })
		}
	}
	return nil, c.dialing, to
}

func (c *Conn) dial(d *dialing, to Target) {
	ctx := c.ctx
	if patience := c.connector.patience(); patience > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, patience)
		defer cancel()
	}
	d.line, d.err = c.connector.connect(ctx, spareKey{to, c.purpose})
	var unused *line
	c.mu.Lock()
	if d.err == nil || !c.line.works() { // A line to another node at this address may still be needed.
		unused = c.use(d.line)
	}
	c.dialing = nil
	c.mu.Unlock()
	close(d.done)
	if d.err == nil && d.line.detour {
		c.connector.background(func() { c.leaveDetour(d.line) })
	}
	c.drain(unused)
}

// use makes later calls use a line, which may be nil. It returns the line that the caller must close. It needs the lock.
func (c *Conn) use(l *line) (unused *line) {
	if c.ctx.Err() != nil {
		return l
	}
	if l != nil {
		l.owner.Store(c)
	}
	unused = c.line
	c.line = l
	return unused
}

// replace is use, but only if old is still the current line.
func (c *Conn) replace(old, l *line) (unused *line) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.line != old {
		return l
	}
	return c.use(l)
}

// drain closes a line, which may be nil, when its calls have ended or the Conn is closed.
func (c *Conn) drain(l *line) {
	defer l.Close()
	for l.works() && l.calls.Load() > 0 {
		if tick.Sleep(c.ctx, drainTime) != nil {
			return
		}
	}
}

// leaveDetour replaces a detour when the node's own address works. Otherwise a short fault would burden a server for good.
func (c *Conn) leaveDetour(detour *line) {
	for tick.Sleep(c.ctx, directPeriod) == nil && detour.works() {
		if direct, err := c.connector.find(c.ctx, detour.target, plan{}); err == nil {
			unused := c.replace(detour, direct)
			_ = tick.Sleep(c.ctx, drainTime) // A call may have chosen the detour without being counted yet.
			c.drain(unused)
			return
		}
	}
}
