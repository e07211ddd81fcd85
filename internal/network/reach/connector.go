package reach

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

const (
	// attemptTimeout limits an attempt to connect, with its look-ups and handshakes.
	attemptTimeout = 20 * time.Second
	// spareTime is how long a connection that came too late for its caller is kept for
	// another caller.
	spareTime = 30 * time.Second
)

// Target is a node to connect to.
type Target struct {
	Addr string
	// ClusterID is empty for a server that the user has named. Any node may respond there.
	ClusterID string
	// Node is 0 if any member will do. There is no tunnel to such a target.
	Node uint64
}

func (t Target) isServer() bool { return t.ClusterID == "" }

// Options configure a Connector.
type Options struct {
	// Servers are the addresses that the user has named.
	Servers []string
	// Credentials are required.
	Credentials credentials.TransportCredentials
	// DialOptions apply to all connections. They may replace the dialer.
	DialOptions []grpc.DialOption
	// ConnectWait is how long a call waits for a connection. If the last connection was slow to set up, calls wait
	// up to three times as long. If it is 0, a call waits for a whole attempt.
	ConnectWait time.Duration
	// ResumableMethods lists the methods whose streams never end by themselves, and which the caller resumes without loss.
	// Only these streams are interrupted when a Conn switches from a detour to the node's own address.
	ResumableMethods []string
	// Ahead is the purpose for which the caller will need a connection right after its first one, or ""; see ahead.go.
	Ahead Purpose
}

// Connector makes one client's connections to nodes, directly or through a tunnel. An attempt that is too slow for its
// caller goes on as a spare, and a later caller may take over its connection (link). It is safe for concurrent use.
type Connector struct {
	options     Options
	network     network
	history     history
	dialBackoff dialBackoff
	// lastConnectTime is the duration of the last attempt that succeeded.
	lastConnectTime atomic.Int64
	// hasDialed is true once a socket has opened.
	hasDialed atomic.Bool

	// ctx is canceled by Close.
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	// mu guards spares, and keeps goroutines from starting after Close.
	mu sync.Mutex
	// spares holds, for each target and purpose, the oldest attempt that runs without a caller.
	spares map[spareKey]*attempt
}

// Purpose names what a connection is for. Callers take over only attempts with their own purpose, so that a frequent
// caller cannot starve the others.
type Purpose string

type spareKey struct {
	target  Target
	purpose Purpose
}

// New returns a Connector, which must be closed.
func New(options Options) *Connector {
	c := &Connector{options: options, network: systemNetwork(), spares: make(map[spareKey]*attempt)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// Close ends all attempts to connect, and waits for them. Each Conn must be closed too.
func (c *Connector) Close() {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.running.Wait()
}

// background runs f in a goroutine for which Close waits. It does nothing after Close.
func (c *Connector) background(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() == nil {
		c.running.Go(f)
	}
}

// attempt is a goroutine that connects, and then offers its link.
type attempt struct {
	// ctx ends when the attempt has nothing more to offer.
	ctx    context.Context
	cancel context.CancelFunc
	link   chan *link
	failed chan error
}

// start begins an attempt, which offers its link for the given time.
func (c *Connector) start(key spareKey, offerTime time.Duration) *attempt {
	a := &attempt{link: make(chan *link), failed: make(chan error, 1)}
	a.ctx, a.cancel = context.WithCancel(c.ctx)
	c.background(func() {
		defer c.end(key, a)
		began := time.Now()
		l, err := c.find(a.ctx, key.target, c.history.plan(key.target, c.options.Servers, c.dialBackoff.headStart()))
		if err != nil {
			a.failed <- err
			return
		}
		c.lastConnectTime.Store(int64(time.Since(began)))
		select {
		case a.link <- l:
		case <-time.After(offerTime):
			l.Close()
		case <-a.ctx.Done():
			l.Close()
		}
	})
	return a
}

func (c *Connector) end(key spareKey, a *attempt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	a.cancel()
	if c.spares[key] == a {
		delete(c.spares, key)
	}
}

// keepAsSpare lets an attempt continue without its caller, unless an older attempt already does.
func (c *Connector) keepAsSpare(key spareKey, a *attempt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.spares[key] == nil && a.ctx.Err() == nil {
		c.spares[key] = a
	} else {
		a.cancel()
	}
}

// spare returns the channel on which an earlier attempt offers its link, or nil. The attempt may be one for any node
// at the address.
func (c *Connector) spare(key spareKey) <-chan *link {
	c.mu.Lock()
	defer c.mu.Unlock()
	if a := cmp.Or(c.spares[key], c.spares[spareKey{Target{Addr: key.target.Addr}, key.purpose}]); a != nil {
		return a.link
	}
	return nil
}

// connectWait returns how long a call waits for a connection. It grows if connections are
// known to be slow. Otherwise a caller that tries nodes in turn, and closes the connections
// to the wrong ones, would time out at each of them again and again.
func (c *Connector) connectWait() time.Duration {
	configured := c.options.ConnectWait
	return min(max(configured, 2*time.Duration(c.lastConnectTime.Load())), 3*configured)
}

var errTimeout = status.Error(codes.Unavailable, "timed out while connecting")

// connect starts a new attempt, and returns its link or that of a spare attempt, whichever comes first. It does not
// rely on the spare attempt alone, because the pauses between its TCP retries may have grown long. ctx must end when
// the Connector is closed.
func (c *Connector) connect(ctx context.Context, key spareKey) (*link, error) {
	spare := c.spare(key)
	newAttempt := c.start(key, spareTime)
	for {
		select {
		case l := <-newAttempt.link:
			return l, nil
		case l := <-spare:
			if l.serves(key.target) {
				newAttempt.cancel()
				if l.target != key.target {
					l.target = key.target
					c.history.recordSuccess(key.target, false /* isDetour */)
				}
				return l, nil
			}
			l.Close()
		case err := <-newAttempt.failed:
			c.history.recordFailure(key.target)
			return nil, err
		case <-ctx.Done():
			c.history.recordFailure(key.target)
			c.keepAsSpare(key, newAttempt)
			return nil, errTimeout
		}
	}
}
