package cli

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/base/secretfile"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// RedisFlags holds the flags of commands that connect to Redis or Valkey.
type RedisFlags struct{ User, PasswordFile, ca, cert, key string }

func (f *RedisFlags) AddFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.User, "redis-user", "", "`NAME` of the user at the Redis server (default: its default user)")
	c.Flags().StringVar(&f.PasswordFile, "redis-password-file", "", "`FILE` with the password of that user")
	c.Flags().StringVar(&f.ca, "redis-ca", "", "PEM `FILE` with the CAs that rediss:// trusts (default: the system's)")
	c.Flags().StringVar(&f.cert, "redis-cert", "", "PEM `FILE` with the client certificate for rediss://")
	c.Flags().StringVar(&f.key, "redis-key", "", "PEM `FILE` with the private key of that certificate")
}

// GivenFlags formats the Redis flags that the user has set, each with a leading space.
func (f *RedisFlags) GivenFlags(c *cobra.Command) string {
	return GivenFlags(c, "redis-user", "redis-password-file", "redis-ca", "redis-cert", "redis-key")
}

// Server parses a URL, and adds the credentials from the flags.
func (f *RedisFlags) Server(url string) (remote.Server, error) {
	s, err := remote.ParseURL(url)
	if err != nil {
		return s, NewUsageError(err)
	}
	return f.WithCredentials(s)
}

// WithCredentials adds the login and the TLS files of the flags to a server.
func (f *RedisFlags) WithCredentials(s remote.Server) (_ remote.Server, err error) {
	switch {
	case (f.cert == "") != (f.key == ""):
		return s, Usagef("--redis-cert and --redis-key must be used together")
	case f.cert != "" && s.TLS == nil:
		return s, Usagef("--redis-cert needs a URL that begins with rediss://")
	case f.ca != "" && s.TLS == nil:
		return s, Usagef("--redis-ca needs a URL that begins with rediss://")
	}
	s.User = f.User
	if f.PasswordFile != "" {
		content, err := textfile.Read(f.PasswordFile)
		if err != nil {
			return s, fmt.Errorf("--redis-password-file: %w", err)
		}
		s.Password = secretfile.New(content).Typed
		if s.Password == "" {
			return s, fmt.Errorf("--redis-password-file %s is empty", f.PasswordFile)
		}
	}
	if f.ca != "" {
		pem, err := textfile.ReadPEM(f.ca)
		if err != nil {
			return s, fmt.Errorf("--redis-ca: %w", err)
		}
		s.TLS.RootCAs = x509.NewCertPool()
		if !s.TLS.RootCAs.AppendCertsFromPEM(pem) {
			return s, fmt.Errorf("--redis-ca %s has no certificate in PEM format: if an editor shows one, save it as plain text in UTF-8", f.ca)
		}
		if err := tlsfiles.RefuseRevoked(s.TLS, pem); err != nil {
			return s, fmt.Errorf("--redis-ca %s: %w", f.ca, err)
		}
	}
	if f.cert != "" {
		err = f.addCertificate(s.TLS)
	}
	return s, err
}

func (f *RedisFlags) addCertificate(config *tls.Config) error {
	cert, err := textfile.ReadPEM(f.cert)
	if err != nil {
		return fmt.Errorf("--redis-cert: %w", err)
	}
	key, err := textfile.Read(f.key)
	if err != nil {
		return fmt.Errorf("--redis-key: %w", err)
	}
	pair, err := tls.X509KeyPair(cert, textfile.PlainPEM(secretfile.Text(key)))
	if err != nil {
		return fmt.Errorf("--redis-cert %s with --redis-key %s: %w", f.cert, f.key, err)
	}
	config.Certificates = []tls.Certificate{pair}
	return nil
}
