package memnet

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
)

// windowBytes is how many unread bytes a stream holds. Further writes block.
const windowBytes = 4 << 20

// stream is one direction of a connection.
type stream struct {
	link *link
	// unsent waits for room in the link's queue. Then it moves to chunks, where it stays until it is read.
	unsent [][]byte
	chunks []chunk
	// bytes counts the unread bytes, and writtenBytes all bytes so far.
	bytes, writtenBytes int
	// isSilenced is true if nothing arrives any more, not even the end.
	isSilenced bool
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

// hasArrived reports whether the link has delivered the data that was due at the given time. A cut can delay it.
func (s *stream) hasArrived(due time.Time) bool {
	return hasPassed(s.link.actualArrival(due)) && !s.holdsBack(due)
}

func (s *stream) holdsBack(due time.Time) bool { return s.isSilenced || s.link.holdsBack(due) }

// nextCheck returns when the reader should check again, or zero if it must wait to be woken.
func (s *stream) nextCheck() time.Time {
	due := s.endAt
	if len(s.chunks) > 0 {
		due = s.chunks[0].arrivesAt
	}
	awaitsTurn := len(s.chunks) == 0 && len(s.unsent) > 0
	if awaitsTurn || s.holdsBack(due) {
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
	s.link.receivedBytes += n
	return n
}

// conn implements net.Conn.
type conn struct {
	host *Host
	// other is the other end of the connection.
	other                       *conn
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
		if c.in.bytes == 0 && c.in.hasArrived(c.in.endAt) {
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
		if c.out.readerClosed && !c.in.holdsBack(c.in.endAt) {
			resetAt = c.in.endAt
		}
		n.sleep(&c.out.writable, c.writeDeadline, resetAt)
	}
}

// send passes bytes that fit into the window to the reader.
func (c *conn) send(p []byte) {
	s, l := c.out, c.out.link
	l.packetCount++
	l.sentBytes += len(p)
	s.writtenBytes += len(p)
	s.bytes += len(p)
	if len(s.unsent) == 0 {
		l.senders = append(l.senders, s)
	}
	s.unsent = append(s.unsent, bytes.Clone(p))
	c.host.net.transmit(l)
}

func (c *conn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

func (c *conn) Close() error { return c.host.close(c) }

func (c *conn) close() {
	c.closed, c.in.readerClosed = true, true
	delete(c.out.link.writers, c)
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
