package remote

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// dialTimeout is the timeout for connecting, including the TLS handshake.
const dialTimeout = 10 * time.Second

// Server says how to reach a server.
type Server struct {
	// Addr has the form HOST:PORT.
	Addr string
	// TLS is nil for a plaintext connection.
	TLS *tls.Config
	// User and Password are sent with AUTH, unless both are empty.
	User, Password string
	// Connect opens connections. nil means TCP.
	Connect func(ctx context.Context, network, addr string) (net.Conn, error)
}

// IsURL reports whether text looks like a URL rather than a file name.
func IsURL(text string) bool { return strings.Contains(text, "://") }

// ParseURL parses redis://HOST[:PORT], or rediss://HOST[:PORT] for TLS. Its errors do not quote the URL, which may
// contain a password.
func ParseURL(text string) (Server, error) {
	u, err := url.Parse(text)
	isRedisURL := err == nil && (u.Scheme == "redis" || u.Scheme == "rediss")
	if !isRedisURL || u.Hostname() == "" {
		return Server{}, errors.New("want redis://HOST:PORT, or rediss://HOST:PORT for TLS")
	}
	port := cmp.Or(u.Port(), "6379")
	switch n, err := strconv.ParseUint(port, 10, 16); {
	case err != nil || n == 0:
		return Server{}, errors.New("the port of the Redis server is out of range: want 1 to 65535")
	case u.User != nil:
		return Server{}, errors.New("others can see a password in a URL: use --redis-user and --redis-password-file")
	case u.Path != "" && u.Path != "/", u.RawQuery != "" || u.Fragment != "":
		return Server{}, errors.New("the URL must end after the port: all databases are copied")
	}
	s := Server{Addr: net.JoinHostPort(u.Hostname(), port)}
	if u.Scheme == "rediss" {
		s.TLS = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	return s, nil
}

// WithAddr returns a server at another address, with the same credentials.
func (s Server) WithAddr(addr string) Server {
	s.Addr = addr
	return s
}

// Dial connects and logs in.
func (s Server) Dial(ctx context.Context) (*Conn, error) {
	c := &Conn{addr: s.Addr, readTimeout: replyTimeout}
	var err error
	c.nc, err = s.connect(ctx, func() { c.lacksCertificate = true })
	if err != nil {
		return nil, c.withCertificateHint(err)
	}
	c.in = bufio.NewReaderSize(deadlineReader{c}, lineBytesMax)
	switch {
	case s.User != "":
		_, err = c.Do(ctx, "AUTH", s.User, s.Password)
	case s.Password != "":
		_, err = c.Do(ctx, "AUTH", s.Password)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// ErrNoCertificate is added to the error of a failed connection if the server asked for a client certificate, and the
// client had none.
var ErrNoCertificate = errors.New("the server asks for a client certificate: use --redis-cert and --redis-key")

// withCertificateHint adds the likely reason to the failure of a new connection. With TLS 1.3, a server that wants a
// certificate hangs up only after the handshake, and its alert is often lost.
func (c *Conn) withCertificateHint(err error) error {
	if c.lacksCertificate {
		return fmt.Errorf("%w (%w)", err, ErrNoCertificate)
	}
	return err
}

// connect opens a connection. It calls onNoCertificate if the server asks for a client certificate and none is set.
func (s Server) connect(ctx context.Context, onNoCertificate func()) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	connect := s.Connect
	if connect == nil {
		connect = new(net.Dialer).DialContext
	}
	nc, err := connect(ctx, "tcp", s.Addr)
	if err != nil || s.TLS == nil {
		return nc, err
	}
	config := s.TLS.Clone()
	config.ServerName, _, _ = net.SplitHostPort(s.Addr)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		if len(config.Certificates) == 0 {
			onNoCertificate()
			return new(tls.Certificate), nil
		}
		return &config.Certificates[0], nil
	}
	tlsConn := tls.Client(nc, config)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		nc.Close()
		return nil, fmt.Errorf("TLS with %s: %w", s.Addr, err)
	}
	return tlsConn, nil
}
