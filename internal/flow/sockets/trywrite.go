package sockets

import "net"

// TryWrite writes as much as a connection takes without waiting, and returns that length. It reports no errors, because
// the next ordinary write meets them too. It must not run at the same time as another write.
type TryWrite = func(b []byte) (written int)

// TryWriteOf returns the TryWrite of a connection, or nil if it has none, as with TLS. A connection that wraps another
// offers it with the method TryWriter.
func TryWriteOf(nc net.Conn) TryWrite {
	switch c := nc.(type) {
	case interface{ TryWriter() TryWrite }:
		return c.TryWriter()
	case *net.TCPConn:
		if s, ok := openSocket(c); ok {
			return s.tryWriter()
		}
	}
	return nil
}

// TryWriter is for TryWriteOf.
func (c *conn) TryWriter() TryWrite {
	tryWrite := c.socket.tryWriter()
	return func(b []byte) int {
		written := tryWrite(b)
		c.count(sending, written, 1 /* factor */)
		return written
	}
}
