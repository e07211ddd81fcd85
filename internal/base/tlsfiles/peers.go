package tlsfiles

import (
	"crypto/x509"
	"net"
	"slices"
	"sync"
	"weak"
)

// peer is the other end of a connection. Its fields do not change after peerList.admit.
type peer struct {
	// conn is the connection below TLS, or nil if that is unknown. Closing it does not wait for the peer.
	conn   net.Conn
	chains [][]*x509.Certificate
}

// peerList applies the latest revocation lists to handshakes, and to the connections that are already open.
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
	p.chains = chains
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
	revoked, admitted := l.revoked, slices.Clone(l.admitted)
	l.mu.Unlock()
	for _, w := range admitted {
		if p := w.Value(); p != nil && revoked.check(p.chains) != nil && p.conn.Close() == nil {
			closed++
		}
	}
	return closed
}
