package sockets

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// reviewPauseMin is the shortest time between two reviews of all sockets.
	reviewPauseMin = 100 * time.Millisecond
	// reviewPauseFactor is the pause after a review as a multiple of its duration, which limits its share of a core.
	reviewPauseFactor = 50
	// reviewPauseMax keeps the measurement fresh even if a review has waited for a processor.
	reviewPauseMax = time.Second
)

// Pool limits the kernel memory of a node's TCP sockets. It measures them in periodic reviews, and resizes their buffers.
// Its methods may be called concurrently. It needs no Close, because its timer stops once its sockets are idle.
type Pool struct {
	excess atomic.Int64
	// isReviewDue is true while the timer for the next review runs.
	isReviewDue atomic.Bool

	// mu guards the following fields, and the marked fields of connections. It is held during system calls that do
	// not block.
	mu     sync.Mutex
	ledger ledger
	conns  map[endpoints]*conn
	pause  time.Duration
}

// endpoints identifies a connection.
type endpoints struct{ local, remote string }

// NewPool returns a pool with the given limit in bytes.
func NewPool(limit int) *Pool {
	return &Pool{ledger: ledger{limit: limit}, conns: make(map[endpoints]*conn), pause: reviewPauseMin}
}

// SetLimit changes the limit.
func (p *Pool) SetLimit(limit int) {
	p.mu.Lock()
	p.ledger.limit = limit
	hasConns := len(p.conns) > 0
	p.mu.Unlock()
	if hasConns {
		p.reviewSoon()
	}
}

// Listen opens a TCP port whose connections are added to the pool. The listener has all methods of *net.TCPListener.
func (p *Pool) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false) // Multipath TCP ignores the options that size a buffer, or applies only some of them.
	l, err := config.Listen(ctx, network, address)
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		return l, err
	}
	prepareListener(tcp)
	return listener{tcp, p}, nil
}

type listener struct {
	*net.TCPListener
	pool *Pool
}

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	c, err := l.TCPListener.Accept()
	if err != nil {
		return nil, err
	}
	return l.pool.Add(c), nil
}

// Add adds a new connection to the pool until it is closed. The caller must use only the result from then on. A
// connection that is no *net.TCPConn is returned unchanged.
func (p *Pool) Add(nc net.Conn) net.Conn {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nc
	}
	s, ok := openSocket(tcp)
	if !ok {
		return nc
	}
	c := &conn{Conn: tcp, pool: p, socket: s, endpoints: endpoints{tcp.LocalAddr().String(), tcp.RemoteAddr().String()}}
	c.roundTrip.Store(int64(s.roundTrip()))
	c.buffers[receiving].neededAt = time.Now()
	if s.canGrow() {
		c.tunesReceiving = true
		c.capacity = s.lockReceiveBuffer()
	}
	p.reviewSoon()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns[c.endpoints] = c
	p.ledger.sockets++
	c.applySizes()
	return c
}

// Exempt leaves the buffers of a connection to the kernel, so that it does not compete with the others. It is for a
// connection that is always read at once. Its memory is still measured.
func (p *Pool) Exempt(local, remote net.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.conns[endpoints{local.String(), remote.String()}]; c != nil && c.leaveLedger() {
		c.socket.restoreDefaults()
	}
}

// Excess returns by how many bytes the sockets exceeded the limit when they were last measured. It does not block.
func (p *Pool) Excess() int { return int(p.excess.Load()) }

// Measure returns the memory that the kernel holds for the pool's sockets now.
func (p *Pool) Measure() (bytes int) {
	for _, c := range p.all() {
		held := c.socket.held()
		bytes += held[receiving] + held[sending]
	}
	return bytes
}

func (p *Pool) all() []*conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.conns))
}

// reviewSoon schedules a review, unless one is due. The caller must not hold p.mu.
func (p *Pool) reviewSoon() {
	if p.isReviewDue.Load() || p.isReviewDue.Swap(true) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	time.AfterFunc(p.pause, p.review)
}

// review measures all sockets, and adapts their buffers to the number of connections and to the needs of the others.
func (p *Pool) review() {
	began, total := time.Now(), 0
	p.mu.Lock()
	spareBytes := p.ledger.limit
	p.mu.Unlock()
	for _, c := range p.all() {
		held := c.socket.held()
		total += held[receiving] + held[sending]
		spareBytes -= c.review(held, began, spareBytes)
	}
	p.mu.Lock()
	p.excess.Store(int64(max(total-p.ledger.limit, 0)))
	p.pause = min(max(reviewPauseFactor*time.Since(began), reviewPauseMin), reviewPauseMax)
	isUnsettled := total > receiveBaseMax || p.ledger.weights > 0
	p.mu.Unlock()
	p.isReviewDue.Store(false)
	if isUnsettled {
		p.reviewSoon()
	}
}
