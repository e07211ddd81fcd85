package sockets

import (
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// meterBytes is how much a connection transfers between two looks at the clock.
	meterBytes = 8 << 10
	// periodMin is the shortest period over which a rate is measured.
	periodMin = time.Millisecond

	// receiveFactor is the wanted receive buffer as a multiple of the bytes that arrive in a round trip. The sender
	// may double its rate twice before it learns of a larger window, and half of a buffer may be overhead.
	receiveFactor = 8
)

// conn is a TCP connection whose kernel buffers are sized by a Pool. It measures its own throughput. If it needs more than
// the base size that every socket gets, it borrows memory from the pool's ledger, which keeps the accounts.
type conn struct {
	net.Conn
	pool      *Pool
	socket    socket
	endpoints endpoints
	// roundTrip is the shortest round-trip time that is known, in nanoseconds.
	roundTrip atomic.Int64
	meters    [directions]meter

	// The pool's lock guards the following fields.
	buffers [directions]buffer
	// sizes has the sizes that the ledger has last decided.
	sizes [directions]int
	// capacity is the size of the receive buffer. It exceeds the decided size while the sender may still fill a window
	// that was announced earlier. announcedBytes is how much must be read until no such window is left.
	capacity, announcedBytes int
	// tunesReceiving is false while the receive buffer is left to the kernel.
	tunesReceiving bool
	// hasLeftLedger is true if the connection is closed or exempt.
	hasLeftLedger bool
}

// meter counts the bytes that one direction transfers in a round trip.
type meter struct {
	// uncounted is the number of bytes that are not part of the field bytes yet.
	uncounted atomic.Int64

	mu    sync.Mutex
	began time.Time
	bytes int
}

// add counts bytes. Once enough have accumulated, it returns them, together with the bytes of the current period.
func (m *meter) add(bytes int, period time.Duration) (added, inPeriod int) {
	if m.uncounted.Add(int64(bytes)) < meterBytes {
		return 0, 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now(); now.Sub(m.began) > period {
		m.began = now
		m.bytes = 0
	}
	added = int(m.uncounted.Swap(0))
	m.bytes += added
	return added, m.bytes
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.count(receiving, n, receiveFactor)
	return n, err
}

// Write implements net.Conn.
func (c *conn) Write(b []byte) (int, error) {
	c.count(sending, len(b), 1 /* factor */)
	return c.Conn.Write(b)
}

// count records a transfer, and asks for a buffer of factor times the bytes of a round trip.
func (c *conn) count(d direction, bytes, factor int) {
	added, perRoundTrip := c.meters[d].add(bytes, max(time.Duration(c.roundTrip.Load()), periodMin))
	if added == 0 {
		return
	}
	p := c.pool
	p.reviewSoon()
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.hasLeftLedger {
		return
	}
	if d == receiving {
		c.announcedBytes = max(c.announcedBytes-added, 0)
	}
	if wanted := factor * min(perRoundTrip, p.ledger.limit/factor); wanted > p.ledger.base(d) {
		p.ledger.borrow(&c.buffers[d], d, wanted, time.Duration(c.roundTrip.Load()), time.Now())
	}
	c.applySizes()
}

// review resizes the buffers, given what the kernel holds in each direction. A receive buffer cannot shrink below a window
// that is already announced, so it may exceed its loan by up to spareBytes. review returns that excess.
func (c *conn) review(held [directions]int, now time.Time, spareBytes int) (keptBytes int) {
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.hasLeftLedger {
		return 0
	}
	if c.buffers[receiving].weight+c.buffers[sending].weight > 0 {
		c.roundTrip.Store(int64(c.socket.roundTrip())) // A busy machine may have delayed the handshake.
	}
	for d := range directions {
		p.ledger.review(&c.buffers[d], d, held[d], now)
	}
	if p.Excess() > 0 && held[receiving] > receiveBaseMax {
		c.tunesReceiving = true
	}
	c.applySizes()
	keptBytes = max(c.capacity-p.ledger.base(receiving)-c.buffers[receiving].loan, 0)
	if keptBytes <= spareBytes {
		return keptBytes
	}
	if !p.ledger.keep(&c.buffers[receiving], c.capacity, now) {
		c.announcedBytes = 0
		c.applySizes()
	}
	return 0
}

// applySizes tells the kernel the sizes that the ledger has decided. The pool's lock must be held.
func (c *conn) applySizes() {
	l := &c.pool.ledger
	if size := l.base(sending) + c.buffers[sending].extra; size != c.sizes[sending] {
		c.socket.limitUnsent(size)
		c.sizes[sending] = size
	}
	if !c.tunesReceiving {
		return
	}
	size := l.base(receiving) + c.buffers[receiving].extra
	if size != c.sizes[receiving] {
		c.socket.limitWindow(size)
		c.sizes[receiving] = size
		c.announcedBytes = c.capacity
	}
	if size > c.capacity || (size < c.capacity && c.announcedBytes == 0) {
		c.socket.resizeReceiveBuffer(c.capacity, size)
		c.capacity = size
	}
}

// leaveLedger gives back the connection's loans, and reports whether it was still in the ledger. The pool's lock must
// be held.
func (c *conn) leaveLedger() bool {
	if c.hasLeftLedger {
		return false
	}
	c.hasLeftLedger = true
	c.pool.ledger.sockets--
	for d := range directions {
		c.pool.ledger.settle(&c.buffers[d])
	}
	return true
}

// CloseWrite closes the sending direction.
func (c *conn) CloseWrite() error { return c.Conn.(*net.TCPConn).CloseWrite() }

// Close implements net.Conn.
func (c *conn) Close() error {
	p := c.pool
	p.mu.Lock()
	c.leaveLedger()
	if p.conns[c.endpoints] == c {
		delete(p.conns, c.endpoints)
	}
	p.mu.Unlock()
	return c.Conn.Close()
}
