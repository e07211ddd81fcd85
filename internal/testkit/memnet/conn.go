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

// windowBytes is how much a stream holds that was not read. Then writes wait.
const windowBytes = 4 << 20

// stream is one direction of a connection.
type stream struct {
	link     *link
	chunks   []chunk
	bytes    int
	sentAt   time.Time // when the last byte leaves, if the link has a limit
	endAt    time.Time // when the reader learns that no more will come; zero: more may
	readable signal
	writable signal
	unread   bool // the reader has closed its end
}

type chunk struct {
	at   time.Time // of its arrival
	data []byte
}

// piecesPerSecond is in how many pieces a link with a limit delivers the bytes of a second.
const piecesPerSecond = 20

// add sends data.
func (s *stream) add(data []byte) {
	s.link.writes++
	s.link.sent += len(data)
	size := len(data)
	if s.link.rate > 0 {
		size = max(1, s.link.rate/piecesPerSecond)
	}
	for piece := range slices.Chunk(data, size) {
		s.chunks = append(s.chunks, chunk{s.arrival(len(piece)), piece})
	}
}

// arrival returns when so many bytes arrive if they are written now.
func (s *stream) arrival(bytes int) time.Time {
	if now := time.Now(); s.sentAt.Before(now) {
		s.sentAt = now
	}
	if s.link.rate > 0 {
		s.sentAt = s.sentAt.Add(time.Duration(bytes) * time.Second / time.Duration(s.link.rate))
	}
	return s.sentAt.Add(s.link.delay)
}

// arrived reports whether the link has delivered what was due at a time.
func (s *stream) arrived(at time.Time) bool { return passed(s.link.due(at)) && !s.link.holds(at) }

// next returns when the reader should look again; zero: when it is woken.
func (s *stream) next() time.Time {
	at := s.endAt
	if len(s.chunks) > 0 {
		at = s.chunks[0].at
	}
	if s.link.holds(at) {
		return time.Time{}
	}
	return s.link.due(at)
}

func (s *stream) take(p []byte) (n int) {
	for n < len(p) && len(s.chunks) > 0 && s.arrived(s.chunks[0].at) {
		first := &s.chunks[0]
		copied := copy(p[n:], first.data)
		n += copied
		if first.data = first.data[copied:]; len(first.data) == 0 {
			*first = chunk{}
			s.chunks = s.chunks[1:]
		}
	}
	s.bytes -= n
	return n
}

// conn implements net.Conn.
type conn struct {
	host            *Host
	in, out         *stream
	local, remote   netip.AddrPort
	readBy, writeBy time.Time
	closed          bool
}

func (c *conn) Read(p []byte) (int, error) {
	n := c.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, c.failed("read", net.ErrClosed)
		case passed(c.readBy):
			return 0, c.failed("read", os.ErrDeadlineExceeded)
		}
		if taken := c.in.take(p); taken > 0 || len(p) == 0 {
			n.wake(&c.in.writable)
			return taken, nil
		}
		if len(c.in.chunks) == 0 && c.in.arrived(c.in.endAt) {
			return 0, io.EOF
		}
		n.sleep(&c.in.readable, c.readBy, c.in.next())
	}
}

func (c *conn) Write(p []byte) (written int, err error) {
	n := c.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		switch {
		case !c.out.endAt.IsZero():
			return written, c.failed("write", net.ErrClosed)
		case passed(c.writeBy):
			return written, c.failed("write", os.ErrDeadlineExceeded)
		case c.out.unread && c.in.arrived(c.in.endAt):
			return written, c.failed("write", os.NewSyscallError("write", syscall.ECONNRESET))
		}
		if fits := min(len(p)-written, windowBytes-c.out.bytes); fits > 0 {
			if len(c.out.chunks) == 0 { // otherwise the reader waits for an earlier time
				n.wake(&c.out.readable)
			}
			c.out.add(bytes.Clone(p[written : written+fits]))
			c.out.bytes += fits
			written += fits
		}
		if written == len(p) {
			return written, nil
		}
		var reset time.Time
		if c.out.unread && !c.in.link.holds(c.in.endAt) {
			reset = c.in.endAt
		}
		n.sleep(&c.out.writable, c.writeBy, reset)
	}
}

func (c *conn) failed(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

func (c *conn) Close() error { return c.host.close(c) }

func (c *conn) close() {
	c.closed, c.in.unread = true, true
	c.host.net.wake(&c.in.readable)
	c.host.net.wake(&c.in.writable)
	c.closeWrite()
}

// CloseWrite is that of net.TCPConn.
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
	return c.host.net.set(&c.readBy, t, &c.in.readable)
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.host.net.set(&c.writeBy, t, &c.out.writable)
}

func (c *conn) SetDeadline(t time.Time) error {
	c.SetReadDeadline(t) // cannot fail
	return c.SetWriteDeadline(t)
}
