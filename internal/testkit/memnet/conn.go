package memnet

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"
)

// windowBytes is how many unread bytes a stream holds. Further writes block.
const windowBytes = 4 << 20

// stream is one direction of a connection.
type stream struct {
	link   *link
	chunks []chunk
	bytes  int
	// sentAt is when the last byte leaves, if the link has a rate limit.
	sentAt time.Time
	// endAt is when the reader sees the end of the stream. It is zero while the stream is open.
	endAt    time.Time
	readable signal
	writable signal
	// readerClosed is true if the reader has closed its end.
	readerClosed bool
}

type chunk struct {
	// arrivesAt is when the chunk arrives.
	arrivesAt time.Time
	data      []byte
}

// piecesPerSecond is the number of pieces in which a rate-limited link delivers one second of data.
const piecesPerSecond = 20

// add queues data for the reader, and computes when it arrives.
func (s *stream) add(data []byte) {
	s.link.packetCount++
	s.link.sentBytes += len(data)
	size := len(data)
	if s.link.rate > 0 {
		size = max(1, s.link.rate/piecesPerSecond)
	}
	for piece := range slices.Chunk(data, size) {
		s.chunks = append(s.chunks, chunk{s.arrival(len(piece)), piece})
	}
}

// arrival returns when the given number of bytes arrive if they are written now.
func (s *stream) arrival(bytes int) time.Time {
	if now := time.Now(); s.sentAt.Before(now) {
		s.sentAt = now
	}
	if s.link.rate > 0 {
		s.sentAt = s.sentAt.Add(time.Duration(bytes) * time.Second / time.Duration(s.link.rate))
	}
	return s.sentAt.Add(s.link.delay)
}

// hasArrived reports whether the link has delivered the data that was due at the given time. A cut can delay it.
func (s *stream) hasArrived(due time.Time) bool {
	return hasPassed(s.link.actualArrival(due)) && !s.link.holdsBack(due)
}

// nextCheck returns when the reader should check again, or zero if it must wait to be woken.
func (s *stream) nextCheck() time.Time {
	due := s.endAt
	if len(s.chunks) > 0 {
		due = s.chunks[0].arrivesAt
	}
	if s.link.holdsBack(due) {
		return time.Time{}
	}
	return s.link.actualArrival(due)
}

func (s *stream) take(p []byte) (n int) {
	for n < len(p) && len(s.chunks) > 0 && s.hasArrived(s.chunks[0].arrivesAt) {
		first := &s.chunks[0]
		copied := copy(p[n:], first.data)
		n += copied
		first.data = first.data[copied:]
		if len(first.data) == 0 {
			*first = chunk{}
			s.chunks = s.chunks[1:]
		}
	}
	s.bytes -= n
	return n
}

// conn implements net.Conn.
type conn struct {
	host                        *Host
	in, out                     *stream
	local, remote               netip.AddrPort
	readDeadline, writeDeadline time.Time
	closed                      bool
}

func (c *conn) Read(p []byte) (int, error) {
	n := c.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, c.opError("read", net.ErrClosed)
		case hasPassed(c.readDeadline):
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		}
		if taken := c.in.take(p); taken > 0 || len(p) == 0 {
			n.wake(&c.in.writable)
			return taken, nil
		}
		if len(c.in.chunks) == 0 && c.in.hasArrived(c.in.endAt) {
			return 0, io.EOF
		}
		n.sleep(&c.in.readable, c.readDeadline, c.in.nextCheck())
	}
}

func (c *conn) Write(p []byte) (written int, err error) {
	n := c.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case !c.out.endAt.IsZero():
			return written, c.opError("write", net.ErrClosed)
		case hasPassed(c.writeDeadline):
			return written, c.opError("write", os.ErrDeadlineExceeded)
		case c.out.readerClosed && c.in.hasArrived(c.in.endAt):
			return written, c.opError("write", os.NewSyscallError("write", syscall.ECONNRESET))
		}
		if fitBytes := min(len(p)-written, windowBytes-c.out.bytes); fitBytes > 0 {
			c.send(p[written : written+fitBytes])
			written += fitBytes
		}
		if written == len(p) {
			return written, nil
		}
		var resetAt time.Time
		if c.out.readerClosed && !c.in.link.holdsBack(c.in.endAt) {
			resetAt = c.in.endAt
		}
		n.sleep(&c.out.writable, c.writeDeadline, resetAt)
	}
}

// send passes bytes that fit into the window to the reader.
func (c *conn) send(p []byte) {
	// If there are earlier chunks, the reader is already waiting for the first of them.
	if len(c.out.chunks) == 0 {
		c.host.net.wake(&c.out.readable)
	}
	c.out.add(bytes.Clone(p))
	c.out.bytes += len(p)
}

// TryWriter returns a function that writes without waiting, as sockets.TryWriteOf does for a real connection.
func (c *conn) TryWriter() func(p []byte) (written int) {
	return func(p []byte) int {
		c.host.net.mu.Lock()
		defer c.host.net.mu.Unlock()
		fitBytes := min(len(p), windowBytes-c.out.bytes)
		if fitBytes <= 0 || !c.out.endAt.IsZero() || c.out.readerClosed {
			return 0
		}
		c.send(p[:fitBytes])
		return fitBytes
	}
}

func (c *conn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

func (c *conn) Close() error { return c.host.close(c) }

func (c *conn) close() {
	c.closed, c.in.readerClosed = true, true
	c.host.net.wake(&c.in.readable)
	c.host.net.wake(&c.in.writable)
	c.closeWrite()
}

// CloseWrite works like net.TCPConn.CloseWrite.
func (c *conn) CloseWrite() error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	c.closeWrite()
	return nil
}

func (c *conn) closeWrite() {
	if c.out.endAt.IsZero() {
		c.out.endAt = time.Now().Add(c.out.link.delay)
	}
	c.host.net.wake(&c.out.readable)
	c.host.net.wake(&c.out.writable)
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *conn) SetReadDeadline(t time.Time) error {
	return c.host.net.setDeadline(&c.readDeadline, t, &c.in.readable)
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.host.net.setDeadline(&c.writeDeadline, t, &c.out.writable)
}

func (c *conn) SetDeadline(t time.Time) error {
	c.SetReadDeadline(t) // It cannot fail.
	return c.SetWriteDeadline(t)
}
