package tlsfiles

import (
	"crypto/x509"
	"net"
	"slices"
	"sync"
	"time"
	"weak"
)

// peerKind says what the other end of a connection can be.
type peerKind uint8

const (
	// peerServer is a server that this process has called.
	peerServer peerKind = iota
	// peerClient is a client of a port that nodes do not call.
	peerClient
	// peerCaller is a client or a node that has called the gRPC port.
	peerCaller
)

// peer is the other end of a connection.
type peer struct {
	kind peerKind
	// ownName is the common name that this end has shown.
	ownName string
	// conn is the connection below TLS, or nil if that is unknown. Closing it does not wait for the peer.
	conn net.Conn
	// chains does not change after peerList.admit.
	chains [][]*x509.Certificate

	// The files verifiedBy trust the peer until trustedUntil. After peerList.admit, only Files.Watch uses these fields.
	verifiedBy   *fileSet
	trustedUntil time.Time
}

// isTrusted reports whether the peer would pass a new handshake, apart from revocations.
func (p *peer) isTrusted(s *fileSet, now time.Time) bool {
	if p.verifiedBy == s && !now.After(p.trustedUntil) {
		return true
	}
	// The files may have a renewed certificate of the same CA, so the old chains do not decide.
	chains, err := p.chains[0][0].Verify(x509.VerifyOptions{Roots: s.mutual.ClientCAs, Intermediates: poolOf(slices.Concat(p.chains...)),
		CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	p.verifiedBy, p.trustedUntil = s, expiry(chains)
	return err == nil
}

// peerList applies the latest files to handshakes, and to the connections that are already open.
type peerList struct {
	// mu guards the following fields. So either a handshake sees a new list, or the new list finds its connection.
	mu      sync.Mutex
	revoked *revocations
	// admitted has weak pointers, because the servers end a connection in many ways, and do not tell this package.
	// A peer lives as long as the TLS configuration of its connection.
	admitted []weak.Pointer[peer]
}

// admit returns an error if a peer's certificate is revoked, and otherwise remembers the peer.
func (l *peerList) admit(p *peer, chains [][]*x509.Certificate) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.revoked.check(chains); err != nil {
		return err
	}
	if p.conn == nil || len(chains) == 0 {
		return nil
	}
	p.chains, p.trustedUntil = chains, expiry(chains)
	if len(l.admitted) == cap(l.admitted) {
		l.admitted = slices.DeleteFunc(l.admitted, func(w weak.Pointer[peer]) bool { return w.Value() == nil })
		// With room for as many again, the cost of this sweep is constant for each handshake.
		l.admitted = slices.Grow(l.admitted, len(l.admitted))
	}
	l.admitted = append(l.admitted, weak.Make(p))
	return nil
}

// setRevocations replaces the lists that admit and closeRevoked apply.
func (l *peerList) setRevocations(revoked *revocations) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.revoked = revoked
}

// closeRevoked closes the connections of revoked peers, and returns how many were open.
func (l *peerList) closeRevoked() (closed int) {
	l.mu.Lock()
	revoked := l.revoked
	l.mu.Unlock()
	return l.closeIf(func(p *peer) bool { return revoked.check(p.chains) != nil })
}

// closeUntrusted closes the connections whose certificates have lost their CA or have expired, and returns how many were
// open. Neither may stop the cluster. So links between nodes outlast an expiry, and their CA too unless canRelink is true.
func (l *peerList) closeUntrusted(s *fileSet, now time.Time, isNode func(*x509.Certificate) bool, canRelink bool) (closed int) {
	return l.closeIf(func(p *peer) bool {
		if p.isTrusted(s, now) {
			return false
		}
		isLink := p.kind == peerServer || (p.kind == peerCaller && isNode(p.chains[0][0]))
		return !isLink || (canRelink && !slices.ContainsFunc(slices.Concat(p.chains...), s.hasAuthority))
	})
}

func (l *peerList) closeIf(mustClose func(*peer) bool) (closed int) {
	l.mu.Lock()
	admitted := slices.Clone(l.admitted)
	l.mu.Unlock()
	for _, w := range admitted {
		if p := w.Value(); p != nil && mustClose(p) && p.conn.Close() == nil {
			closed++
		}
	}
	return closed
}
