package tlsalert

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// alertWait limits the wait for an alert, which has usually arrived already.
const alertWait = 100 * time.Millisecond

// Wrap takes a client's TLS connection after the handshake, and returns one whose writes report the server's alert.
func Wrap(c net.Conn) net.Conn { return &conn{Conn: c} }

type conn struct {
	net.Conn
	// hasReceived is true once the server has sent data, which means that it has accepted the certificate.
	hasReceived atomic.Bool
}

// Read records that the server has sent data.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.hasReceived.Load() {
		c.hasReceived.Store(true)
	}
	return n, err
}

// Write returns the alert, if there is one, instead of the error that it has caused.
func (c *conn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil && !c.hasReceived.Load() {
		c.Conn.SetReadDeadline(time.Now().Add(alertWait))
		if _, reason := c.Conn.Read(make([]byte, 1)); reason != nil && !errors.Is(reason, os.ErrDeadlineExceeded) {
			err = reason
		}
	}
	return n, err
}
