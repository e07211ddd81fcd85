package main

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

// protocol is what a port speaks, judged by its answer to the start of an HTTP/2 connection, with
// which gRPC begins.
type protocol int

const (
	protocolNone   protocol = iota // it accepts connections and sends nothing
	protocolClosed                 // it closes the connection without an answer
	protocolGRPC
	protocolHTTP
	protocolRedis
	protocolOther
)

// port describes what listens at an address.
type port struct {
	err   error    // why there is no connection
	plain protocol // without TLS
	tls   bool     // it speaks TLS
	inTLS protocol // its answer within TLS
}

// Time limits for each connection and each answer.
const (
	portDialTimeout   = 2 * time.Second
	portAnswerTimeout = 2 * time.Second
)

// http2Opening is the client's preface and an empty SETTINGS frame (RFC 9113, section 3.4).
const http2Opening = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"

// lookAt finds out what listens at an address, to explain why a command failed. It sends no
// user data.
func lookAt(ctx context.Context, dial dialFunc, addr string) port {
	conn, hangUp, err := dialPort(ctx, dial, addr)
	if err != nil {
		return port{err: err}
	}
	defer hangUp()
	p := port{plain: listen(conn)}
	if p.plain != protocolClosed { // a TLS port closes connections that do not start with TLS
		return p
	}
	conn, hangUp, err = dialPort(ctx, dial, addr)
	if err != nil {
		return p
	}
	defer hangUp()
	var again bool
	p.tls, p.inTLS, again = listenTLS(ctx, conn, "h2")
	if !again {
		return p
	}
	conn, hangUp, err = dialPort(ctx, dial, addr)
	if err != nil {
		return p
	}
	defer hangUp()
	_, p.inTLS, _ = listenTLS(ctx, conn)
	return p
}

// dialPort opens a connection. It is closed by hangUp or when ctx ends.
func dialPort(ctx context.Context, dial dialFunc, addr string) (conn net.Conn, hangUp func(), err error) {
	if dial != nil {
		conn, err = dial(ctx, addr)
	} else {
		dialer := net.Dialer{Timeout: portDialTimeout}
		conn, err = dialer.DialContext(ctx, "tcp", addr)
	}
	if err != nil {
		return nil, nil, err
	}
	forget := context.AfterFunc(ctx, func() { conn.Close() })
	return conn, func() { forget(); conn.Close() }, nil
}

// listen sends http2Opening and classifies the answer.
func listen(conn net.Conn) protocol {
	conn.SetDeadline(time.Now().Add(portAnswerTimeout))
	if _, err := conn.Write([]byte(http2Opening)); err != nil {
		return protocolClosed
	}
	answer := make([]byte, 0, 64)
	for len(answer) < len("HTTP/") {
		n, err := conn.Read(answer[len(answer):cap(answer)])
		answer = answer[:len(answer)+n]
		switch {
		case err == nil:
		case errors.Is(err, os.ErrDeadlineExceeded) && len(answer) == 0:
			return protocolNone
		case len(answer) == 0:
			return protocolClosed
		default:
			return protocolOf(answer)
		}
	}
	return protocolOf(answer)
}

// protocolOf recognises a protocol by the first bytes of an answer. There must be at least one.
func protocolOf(answer []byte) protocol {
	const settings = 4 // type of the first frame that a gRPC server sends
	switch {
	case strings.HasPrefix(string(answer), "HTTP/"):
		return protocolHTTP
	case answer[0] == '-' || answer[0] == '+':
		return protocolRedis
	case len(answer) > 3 && answer[3] == settings:
		return protocolGRPC
	}
	return protocolOther
}

// listenTLS finds out whether a port speaks TLS, and which protocol within. again means that
// the port supports none of the protocols offered. Any certificate is accepted, because only
// http2Opening is sent.
func listenTLS(ctx context.Context, conn net.Conn, protocols ...string) (isTLS bool, inTLS protocol, again bool) {
	ctx, cancel := context.WithTimeout(ctx, portAnswerTimeout)
	defer cancel()
	secure := tls.Client(conn, &tls.Config{InsecureSkipVerify: true, NextProtos: protocols}) //nolint:gosec // see above
	if err := secure.HandshakeContext(ctx); err != nil {
		message := err.Error()
		return strings.Contains(message, "remote error: tls"), protocolOther, strings.Contains(message, "no application protocol")
	}
	if secure.ConnectionState().NegotiatedProtocol == "h2" {
		return true, protocolGRPC, false
	}
	return true, listen(secure), false
}

// isRefused reports whether the machine answered that nothing listens there.
func (p port) isRefused() bool { return errors.Is(p.err, syscall.ECONNREFUSED) }
