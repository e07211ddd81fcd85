package admin

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"strings"
	"syscall"
	"time"
)

// protocol is the protocol of a port, as judged by its response to the HTTP/2 preface that starts every gRPC
// connection.
type protocol int

const (
	// protocolNone means that the port accepts connections but sends nothing.
	protocolNone protocol = iota
	// protocolClosed means that the port closes the connection without a response, once it has read something.
	protocolClosed
	// protocolTurnedAway means that the port closes the connection before it has read anything, as a starting node does.
	protocolTurnedAway
	protocolGRPC
	protocolHTTP
	protocolRedis
	protocolOther
)

// probeResult describes what listens at an address.
type probeResult struct {
	// err is the error from dialing.
	err error
	// plain is the port's protocol without TLS.
	plain protocol
	// tls is true if the port speaks TLS.
	tls bool
	// inTLS is the port's protocol inside TLS.
	inTLS protocol
}

// These timeouts apply to each connection and each response of a probe.
const (
	portDialTimeout     = 2 * time.Second
	portResponseTimeout = 2 * time.Second
)

// turnAwayTime is how long a port gets to close a connection on which nothing is sent, in addition to the time that it
// has needed to close the earlier ones. The gossip port waits for two seconds.
const turnAwayTime = 300 * time.Millisecond

// http2Opening is the client's preface and an empty SETTINGS frame (RFC 9113, section 3.4).
const http2Opening = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"

// probe finds out what listens at an address, to explain why a command failed. It sends no user data.
func probe(ctx context.Context, dial DialFunc, addr string) probeResult {
	began := time.Now()
	p := probeProtocols(ctx, dial, addr)
	if p.err != nil || p.tls || p.plain != protocolClosed {
		return p
	}
	conn, hangUp, err := dialPort(ctx, dial, addr)
	if err != nil {
		return probeResult{err: err}
	}
	defer hangUp()
	conn.SetDeadline(time.Now().Add(min(turnAwayTime+time.Since(began), portResponseTimeout/2)))
	if _, err := conn.Read(make([]byte, 1)); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return probeResult{plain: protocolTurnedAway}
	}
	return probeProtocols(ctx, dial, addr) // A node may have finished its start meanwhile.
}

// probeProtocols tries plain text, and then TLS.
func probeProtocols(ctx context.Context, dial DialFunc, addr string) probeResult {
	conn, hangUp, err := dialPort(ctx, dial, addr)
	if err != nil {
		return probeResult{err: err}
	}
	defer hangUp()
	p := probeResult{plain: probePlain(conn)}
	if p.plain != protocolClosed { // A TLS port closes connections that do not start with TLS.
		return p
	}
	conn, hangUp, err = dialPort(ctx, dial, addr)
	if err != nil {
		return p
	}
	defer hangUp()
	var rejectsOffer bool
	p.tls, p.inTLS, rejectsOffer = probeTLS(ctx, conn, "h2")
	if !rejectsOffer {
		return p
	}
	conn, hangUp, err = dialPort(ctx, dial, addr)
	if err != nil {
		return p
	}
	defer hangUp()
	_, p.inTLS, _ = probeTLS(ctx, conn)
	return p
}

// dialPort opens a connection, which is closed by hangUp or when ctx ends.
func dialPort(ctx context.Context, dial DialFunc, addr string) (conn net.Conn, hangUp func(), err error) {
	if dial != nil {
		conn, err = dial(ctx, addr)
	} else {
		dialer := net.Dialer{Timeout: portDialTimeout}
		conn, err = dialer.DialContext(ctx, "tcp", addr)
	}
	if err != nil {
		return nil, nil, err
	}
	cancelAutoClose := context.AfterFunc(ctx, func() { conn.Close() })
	return conn, func() { cancelAutoClose(); conn.Close() }, nil
}

// probePlain sends http2Opening and classifies the response.
func probePlain(conn net.Conn) protocol {
	conn.SetDeadline(time.Now().Add(portResponseTimeout))
	if _, err := conn.Write([]byte(http2Opening)); err != nil {
		return protocolClosed
	}
	response := make([]byte, 0, 64)
	for len(response) < len("HTTP/") {
		n, err := conn.Read(response[len(response):cap(response)])
		response = response[:len(response)+n]
		switch {
		case err == nil:
		case errors.Is(err, os.ErrDeadlineExceeded) && len(response) == 0:
			return protocolNone
		case len(response) == 0:
			return protocolClosed
		default:
			return protocolOf(response)
		}
	}
	return protocolOf(response)
}

// protocolOf recognizes a protocol by the first bytes of a response, which must not be empty.
func protocolOf(response []byte) protocol {
	// A gRPC server first sends a frame of the type SETTINGS.
	const settings = 4
	switch {
	case strings.HasPrefix(string(response), "HTTP/"):
		return protocolHTTP
	case response[0] == '-' || response[0] == '+':
		return protocolRedis
	case len(response) > 3 && response[3] == settings:
		return protocolGRPC
	}
	return protocolOther
}

// probeTLS finds out whether a port speaks TLS, and which protocol it speaks inside. rejectsOffer is true if the
// port supports none of the offered protocols. Any certificate is accepted, because only http2Opening is sent.
func probeTLS(ctx context.Context, conn net.Conn, protocols ...string) (isTLS bool, inTLS protocol, rejectsOffer bool) {
	ctx, cancel := context.WithTimeout(ctx, portResponseTimeout)
	defer cancel()
	tlsConn := tls.Client(conn, &tls.Config{InsecureSkipVerify: true, NextProtos: protocols}) //nolint:gosec // see above
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		message := err.Error()
		return strings.Contains(message, "remote error: tls"), protocolOther, strings.Contains(message, "no application protocol")
	}
	if tlsConn.ConnectionState().NegotiatedProtocol == "h2" {
		return true, protocolGRPC, false
	}
	return true, probePlain(tlsConn), false
}

// isRefused reports whether the host refused the connection, which means that nothing listens on the port.
func (p probeResult) isRefused() bool { return errors.Is(p.err, syscall.ECONNREFUSED) }
