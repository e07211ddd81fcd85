package admin

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// By default, a node's other ports are at these offsets from its gRPC port.
const (
	gossipOffset = 1
	redisOffset  = 2
	httpOffset   = 3
	finderOffset = 4
)

// portAdvice explains why a command cannot use the port at addr, and what to do about it. It returns "" if the port
// is not the problem.
func portAdvice(addr string, p probeResult, withTLS bool) string {
	portProtocol := p.plain
	if p.tls {
		portProtocol = p.inTLS
	}
	switch {
	case p.err != nil:
		return dialAdvice(addr, p.err)
	case portProtocol == protocolNone:
		return "accepts connections but does not answer: the node is still starting, or its process is suspended or hangs"
	case portProtocol == protocolTurnedAway:
		return "closes connections at once: the node is still starting, or it has too many connections, or the port is forwarded to no node; try again, or see the node's log"
	case portProtocol == protocolRedis:
		return "this is the port for Redis clients; " + grpcPortAdvice(addr, redisProtocolOffset(addr))
	case portProtocol == protocolHTTP:
		return "this is an HTTP port; " + grpcPortAdvice(addr, httpOffset)
	case p.tls && portProtocol == protocolClosed: // The port requires a client certificate, so it is not the HTTP port.
		return "this port speaks TLS but not gRPC, so it is probably the port for Redis clients; " + grpcPortAdvice(addr, redisProtocolOffset(addr))
	case portProtocol == protocolClosed:
		return "this is probably the gossip port, because it closes the connection without an answer; " + grpcPortAdvice(addr, gossipOffset)
	case portProtocol == protocolOther && !p.tls:
		return "another program listens on this port; this command needs the gRPC port of a node"
	case p.tls && !withTLS:
		return "the node requires TLS: add --tls-ca, --tls-cert and --tls-key"
	case !p.tls && withTLS:
		return "the node does not use TLS: omit --tls-ca, --tls-cert and --tls-key, and unset FLOTILLA_TLS_..."
	}
	return ""
}

// redisProtocolOffset guesses whether addr is the Redis port or the finder port, which speak the same protocol. Default
// gRPC ports are multiples of ten, so the last digit tells them apart.
func redisProtocolOffset(addr string) int {
	if strings.HasSuffix(addr, strconv.Itoa(finderOffset)) {
		return finderOffset
	}
	return redisOffset
}

// grpcPortAdvice names the likely gRPC port. With the default ports, that is the port in addr minus offset.
func grpcPortAdvice(addr string, offset int) string {
	host, text, err := net.SplitHostPort(addr)
	n, numberErr := strconv.Atoi(text)
	if err != nil || numberErr != nil || n <= offset {
		return "this command needs the gRPC port"
	}
	return fmt.Sprintf("this command needs the gRPC port, by default %s", net.JoinHostPort(host, strconv.Itoa(n-offset)))
}

// dialAdvice explains why dialing addr failed.
func dialAdvice(addr string, err error) string {
	host, _, _ := net.SplitHostPort(addr)
	var dnsErr *net.DNSError
	switch {
	case errors.As(err, &dnsErr) && dnsErr.IsNotFound:
		return fmt.Sprintf("unknown host name %s", host)
	case errors.As(err, &dnsErr):
		return fmt.Sprintf("cannot look up the host name %s: %s", host, dnsErr.Err)
	case errors.Is(err, syscall.ECONNREFUSED):
		return "no node is running there"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "no route to this host: it is down, or the address is wrong"
	case errors.Is(err, os.ErrDeadlineExceeded), isTimeout(err):
		return "the host does not answer: it is down, a firewall drops the packets, or the address is wrong"
	}
	var reason syscall.Errno
	if errors.As(err, &reason) {
		return reason.Error()
	}
	return err.Error()
}

func isTimeout(err error) bool {
	var netErr net.Error
	return errors.As(err, &netErr) && netErr.Timeout()
}

// certificateAdvice says what to do if a certificate caused a connection error, and returns "" for any other error.
// It matches the text, because errors from gRPC and from the peer have no type.
func certificateAdvice(message string) string {
	mentions := func(parts ...string) bool {
		for _, part := range parts {
			if strings.Contains(message, part) {
				return true
			}
		}
		return false
	}
	switch {
	case mentions("signed by unknown authority"):
		return "no CA in --tls-ca signed the node's certificate"
	case mentions("x509: certificate is valid for", "x509: cannot validate certificate for", "x509: certificate is not valid for any names"):
		return "the node's certificate does not name the host in --server: use one of the names in the certificate"
	case mentions("x509: certificate has expired"):
		return "the node's certificate has expired or is not valid yet: renew it, or correct the clock"
	case mentions("remote error: tls: expired certificate"):
		return "the certificate in --tls-cert has expired: renew it"
	case mentions("remote error: tls: unknown certificate authority"):
		return "the node does not trust the CA that signed the certificate in --tls-cert"
	case mentions("remote error: tls: bad certificate"):
		return "the certificate in --tls-cert is revoked, or the node does not trust the CA that signed it; the node's log says which"
	case mentions(" is revoked"):
		return "a list in --tls-ca revokes the node's certificate"
	case mentions("remote error: tls: protocol version not supported"):
		return "the node speaks TLS 1.3 only"
	case mentions("broken pipe", "connection reset by peer", "error reading server preface"):
		return "the node closed the connection after the TLS handshake, most likely because it rejects the certificate in --tls-cert; its log says why"
	}
	return ""
}
