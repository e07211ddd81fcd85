package admin

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// Client holds what is needed to reach a cluster. It keeps no connections, and is safe for concurrent use.
type Client struct {
	// Server is the value of --server: a comma-separated list of the nodes' gRPC addresses.
	Server string
	TLS    tlsfiles.Paths
	// Login returns the user and the password of the client. It may be nil.
	Login func() (Login, error)
	// Rescue makes connections identify themselves as coming from a node. Without TLS, that exempts them from the
	// access rules of the user named "default", which otherwise apply to every client. They then send no login.
	Rescue bool
	// Dial replaces TCP if it is not nil. Tests in virtual time use it for their in-memory network.
	Dial DialFunc
}

// FlagError means that the client's servers or TLS files were specified incorrectly.
type FlagError struct{ error }

func flagErrorf(format string, args ...any) error {
	return FlagError{fmt.Errorf(format, args...)}
}

var lineBreak = regexp.MustCompile(`\s*[\n\v\f\r\x{85}\x{2028}\x{2029}]\s*`)

// OneLine returns the text of err with each line break replaced by one space. Other spaces may be part of a name.
func OneLine(err error) string {
	return lineBreak.ReplaceAllString(strings.TrimSpace(err.Error()), " ")
}

// Servers validates and returns the addresses in Server.
func (c *Client) Servers() ([]string, error) {
	var list []string
	for s := range strings.SplitSeq(c.Server, ",") {
		s = strings.TrimSpace(s)
		if s == "" {
			continue
		}
		if err := client.CheckServer(s); err != nil {
			return nil, flagErrorf("--%v", err)
		}
		list = append(list, s)
	}
	if len(list) == 0 {
		return nil, flagErrorf("--server is empty: want the HOST:PORT of a node's gRPC port")
	}
	return list, nil
}

// credentials returns the transport credentials for connections to nodes.
func (c *Client) credentials() (credentials.TransportCredentials, error) {
	// A command that retries must not mistake a missing file for a problem of the cluster.
	if _, err := c.CurrentLogin(); err != nil {
		return nil, err
	}
	files, err := c.loadTLS()
	if err != nil {
		return nil, err
	}
	if files == nil {
		return insecure.NewCredentials(), nil
	}
	return files.Credentials(), nil
}

// loadTLS reads the TLS files. It returns nil if the client has none.
func (c *Client) loadTLS() (*tlsfiles.Files, error) {
	if err := c.TLS.Check(); err != nil {
		return nil, FlagError{err}
	}
	if !c.TLS.Given() {
		return nil, nil
	}
	return tlsfiles.Load(tlsfiles.Options{Paths: c.TLS})
}

// RedisServer returns how to connect to the Redis ports of the nodes. The result has no address and no password.
func (c *Client) RedisServer() (remote.Server, error) {
	var s remote.Server
	files, err := c.loadTLS()
	if files != nil {
		s.TLS = files.ClientConfig()
	}
	if c.Dial != nil {
		s.Connect = func(ctx context.Context, _, addr string) (net.Conn, error) { return c.Dial(ctx, addr) }
	}
	return s, err
}

// IsDenied reports whether a request failed because the user lacks a right, so that retrying is pointless.
func IsDenied(err error) bool {
	return errors.Is(err, client.ErrDenied) || refusals.Of(err) == refusals.Denied
}

// UserName returns the user that the nodes see for this client, or "" if the certificate is unreadable.
func (c *Client) UserName() string {
	if login, _ := c.CurrentLogin(); login.User != "" {
		return login.User
	}
	if !c.TLS.Given() {
		return access.Default
	}
	if certificate := c.Certificate(); certificate != nil {
		return certificate.Subject.CommonName
	}
	return ""
}

// Certificate returns the client's certificate, or nil if it has none or that is unreadable.
func (c *Client) Certificate() *x509.Certificate {
	if !c.TLS.Given() {
		return nil
	}
	content, _ := textfile.ReadPEM(c.TLS.Cert) // Connecting reports any error.
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			return c
		}
	}
	return nil
}
