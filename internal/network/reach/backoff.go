package reach

import (
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
)

const (
	// unansweredGrace is how long an address may leave connections unanswered before the
	// pauses begin. A pause is a quarter to a half of the time without a response, up to
	// pauseMax. So it adds little to a short restart behind a proxy.
	unansweredGrace = 500 * time.Millisecond
	// headStartMax limits how long the address of a slow node is tried alone.
	headStartMax = 5 * time.Second
)

var errUnanswered = status.Error(codes.Unavailable, "the node accepts connections, but does not respond")

// dialBackoff slows down connections to an address that accepts them, but closes them or does not respond. An overloaded node
// does that, and each further handshake adds to its load. An address that refuses connections is not slowed down: trying
// it is cheap, and a node that has restarted should be found at once.
type dialBackoff struct {
	// mu guards the following fields.
	mu sync.Mutex
	// addrs has the addresses whose last connection was not answered. It is cleared when it reaches targetsMax.
	addrs map[string]*unansweredConns
	// latency is how long the last successful connection waited for its first response, after it was accepted.
	latency time.Duration
}

// unansweredConns describes the connections to one address since its last response.
type unansweredConns struct {
	// first and last are the times of the oldest and the newest connection.
	first, last time.Time
	// retryAt is the earliest time for the next connection.
	retryAt time.Time
	// err is the error that callers get until then.
	err error
}

// check returns an error if it is too early for another connection to the address.
func (p *dialBackoff) check(addr string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if u := p.addrs[addr]; u != nil && time.Now().Before(u.retryAt) {
		return u.err
	}
	return nil
}

// recordAccepted records that the address has accepted a connection.
func (p *dialBackoff) recordAccepted(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.addrs == nil || len(p.addrs) >= targetsMax {
		p.addrs = make(map[string]*unansweredConns)
	}
	now := time.Now()
	u := p.addrs[addr]
	if u == nil || now.Sub(u.last) > 2*pauseMax {
		u = &unansweredConns{first: now, err: errUnanswered}
		p.addrs[addr] = u
	}
	u.last = now
	if silence := now.Sub(u.first); silence > unansweredGrace {
		u.retryAt = now.Add(backoff.Backoff{First: silence / 2, Max: pauseMax}.Jittered(0, rand.Uint64()))
	}
}

// recordFailure records why a connection has failed, for example because of a wrong certificate.
func (p *dialBackoff) recordFailure(addr string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if u := p.addrs[addr]; u != nil {
		u.err = err
	}
}

// recordResponse ends the pauses of an address.
func (p *dialBackoff) recordResponse(addr string, latency time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.addrs, addr)
	p.latency = latency
}

// headStart returns how long a node's own address is tried before servers are asked for a tunnel. It grows if nodes
// respond slowly, because tunnels would multiply the connections of a cluster that is merely busy.
func (p *dialBackoff) headStart() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return min(max(headStart, 3*p.latency), headStartMax)
}
