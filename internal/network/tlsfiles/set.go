package tlsfiles

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/secretfile"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
)

// fileBytesMax is much larger than any bundle of certificates. It has room for about 15,000 revoked ones.
const fileBytesMax = 1 << 20

// fileSet is the valid content of the three files at one time. It never changes.
type fileSet struct {
	certificate tls.Certificate
	leaf        *x509.Certificate
	// expires is when the certificate or a CA that it depends on expires, whichever is first.
	expires time.Time
	caPEM   []byte
	// authorities are the certificates in caPEM.
	authorities []*x509.Certificate
	revoked     revocations
	// hasIgnoredLists is true if the file of the certificate has revocation lists, and the CA file has none.
	hasIgnoredLists bool

	// mutual requires certificates from both ends. It knows no revocations, so handshakes use Files.mutualConfig.
	mutual *tls.Config
	// serverOnly requires only the server's certificate.
	serverOnly *tls.Config
}

// equal reports whether two sets have the same certificate and CAs.
func (s *fileSet) equal(other *fileSet) bool {
	return s.leaf.Equal(other.leaf) && bytes.Equal(s.caPEM, other.caPEM)
}

// hasAuthority reports whether the CA file has a certificate with the key of c, valid or not.
func (s *fileSet) hasAuthority(c *x509.Certificate) bool {
	return slices.ContainsFunc(s.authorities, func(ca *x509.Certificate) bool {
		return bytes.Equal(ca.RawSubjectPublicKeyInfo, c.RawSubjectPublicKeyInfo)
	})
}

func (s *fileSet) stage(now time.Time) lifeStage {
	switch remaining := s.expires.Sub(now); {
	case remaining <= 0:
		return stageExpired
	case remaining < s.expires.Sub(s.leaf.NotBefore)/10:
		return stageSoon
	}
	return stageFresh
}

// listWarning implements Files.ListWarning.
func (s *fileSet) listWarning(now time.Time) string {
	if s.hasIgnoredLists {
		return "the revocation list in --tls-cert has no effect: append it to --tls-ca"
	}
	if since, isOutdated := s.revoked.outdatedSince(now); isOutdated {
		return "a revocation list in --tls-ca is outdated since " + since.UTC().Format(time.RFC3339) + ": it still applies, but replace it"
	}
	return ""
}

// readSet reads the files. It checks that they fit together, and that the certificate is valid now
// and for the host.
func readSet(options Options, now time.Time) (*fileSet, error) {
	paths := options.Paths
	var content [3][]byte
	for i, file := range paths.withFlags() {
		var err error
		content[i], err = readFile(file.path)
		if err != nil {
			return nil, textfile.FlagErrorf(file.flag, " %s: %w", file.path, err)
		}
	}
	content = [3][]byte{textfile.PlainPEM(content[0]), textfile.PlainPEM(content[1]), textfile.PlainPEM(secretfile.Text(content[2]))}
	authorities, err := parseCertificates(content[0])
	if err != nil {
		return nil, textfile.FlagErrorf("--tls-ca", " %s: %w", paths.CA, err)
	}
	chain, err := parseCertificates(content[1])
	if err != nil {
		return nil, textfile.FlagErrorf("--tls-cert", " %s: %w", paths.Cert, err)
	}
	if err := checkKey(content[2]); err != nil {
		return nil, textfile.FlagErrorf("--tls-key", " %s: %w", paths.Key, err)
	}
	certificate, err := tls.X509KeyPair(content[1], content[2])
	if err != nil {
		return nil, pairError(paths, err)
	}
	s := &fileSet{certificate: certificate, leaf: chain[0], caPEM: content[0], authorities: authorities}
	s.hasIgnoredLists = hasMoreLists(content[1], 0) && !hasMoreLists(content[0], 0)
	// An intermediate CA signs its own list, and may be only in the file of the certificate.
	s.revoked, err = parseRevocations(content[0], slices.Concat(authorities, chain[1:]))
	if err != nil {
		return nil, textfile.FlagErrorf("--tls-ca", " %s: %w", paths.CA, err)
	}
	if err := s.check(options, authorities, chain[1:], now); err != nil {
		return nil, err
	}
	s.configure(poolOf(authorities))
	return s, nil
}

// readFile reads a regular file. It refuses pipes, which cannot be read again, and devices, which
// may have no end.
func readFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, withoutPath(err)
	}
	if !info.Mode().IsRegular() {
		return nil, errors.New("not a regular file, but it must be possible to read it again")
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, withoutPath(err)
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, fileBytesMax+1))
	if err != nil {
		return nil, withoutPath(err)
	}
	if len(content) > fileBytesMax {
		return nil, fmt.Errorf("the file has more than %d bytes: is it the right file?", fileBytesMax)
	}
	return content, nil
}

// withoutPath removes the path from an error, because the message already has it.
func withoutPath(err error) error {
	var path *os.PathError
	if errors.As(err, &path) {
		return path.Err
	}
	return err
}

// parseCertificates parses all certificates of a PEM file. It fails if there is none, or if any is
// damaged: a bundle must not silently lose certificates.
func parseCertificates(content []byte) ([]*x509.Certificate, error) {
	var certificates []*x509.Certificate
	hasKey := false
	for rest := content; ; {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			break
		}
		hasKey = hasKey || strings.HasSuffix(block.Type, "PRIVATE KEY")
		if block.Type != "CERTIFICATE" {
			continue
		}
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate %d in the file is damaged: %w", len(certificates)+1, err)
		}
		certificates = append(certificates, certificate)
	}
	if beginLines := bytes.Count(content, []byte("-----BEGIN CERTIFICATE-----")); beginLines > len(certificates) {
		return nil, fmt.Errorf("certificate %d in the file is damaged or cut off", len(certificates)+1)
	}
	switch {
	case len(certificates) > 0:
		return certificates, nil
	case hasKey:
		return nil, errors.New("the file has a private key and no certificate: were the files swapped?")
	}
	if _, err := x509.ParseCertificate(content); err == nil {
		return nil, errors.New("the file is in DER format: convert it to PEM with openssl x509 -inform der")
	}
	return nil, errors.New(`the file has no certificate in PEM format ("-----BEGIN CERTIFICATE-----"): if an editor shows one, save it as plain text in UTF-8`)
}

// checkKey detects common mistakes in a key file, because the library's errors do not explain them
// well.
func checkKey(content []byte) error {
	hasCertificate := false
	for rest := content; ; {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			break
		}
		if strings.HasSuffix(block.Type, "PRIVATE KEY") {
			if block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "" {
				return errors.New("the key has a passphrase, which a node cannot ask for: remove it with openssl pkey")
			}
			return nil
		}
		hasCertificate = hasCertificate || block.Type == "CERTIFICATE"
	}
	if hasCertificate {
		return errors.New("the file has a certificate and no private key: were the files swapped?")
	}
	return errors.New(`the file has no private key in PEM format ("-----BEGIN PRIVATE KEY-----"): if an editor shows one, save it as plain text in UTF-8`)
}

func pairError(paths Paths, err error) error {
	if strings.Contains(err.Error(), "does not match") {
		return textfile.FlagErrorf("--tls-key", " %s does not belong to --tls-cert %s", paths.Key, paths.Cert)
	}
	return textfile.FlagErrorf("--tls-cert", " %s with --tls-key %s: %w", paths.Cert, paths.Key, err)
}

func poolOf(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certificates {
		pool.AddCert(c)
	}
	return pool
}

// check verifies the process's own certificate in the same way as others will, and records when
// they will begin to refuse it.
func (s *fileSet) check(options Options, authorities, intermediates []*x509.Certificate, now time.Time) error {
	usages := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if options.Host != "" {
		usages = append(usages, x509.ExtKeyUsageServerAuth)
	}
	for _, usage := range usages {
		chains, err := s.leaf.Verify(x509.VerifyOptions{
			Roots:         poolOf(authorities),
			Intermediates: poolOf(intermediates),
			CurrentTime:   now,
			KeyUsages:     []x509.ExtKeyUsage{usage},
		})
		if err != nil {
			return s.verifyError(options, now, err)
		}
		if err := s.revoked.check(chains); err != nil {
			return textfile.FlagErrorf("--tls-cert", " %s: %w by a list in --tls-ca %s: create a new certificate", options.Paths.Cert, err, options.Paths.CA)
		}
		s.expires = expiry(chains)
	}
	if options.Host == "" {
		return nil
	}
	if ip := net.ParseIP(options.Host); ip != nil && ip.IsUnspecified() {
		return fmt.Errorf("other machines cannot reach this node at %s: set --advertise to one of the names in --tls-cert %s (%s)",
			options.Host, options.Paths.Cert, namesOf(s.leaf))
	}
	if err := s.leaf.VerifyHostname(options.Host); err != nil {
		return textfile.FlagErrorf("--tls-cert", " %s is valid for %s, but others reach this node at %s: add that to the certificate's subjectAltName, or set --advertise to a name that it has",
			options.Paths.Cert, namesOf(s.leaf), options.Host)
	}
	return nil
}

// expiry returns when the longest-lived chain expires. A chain expires as soon as any of its certificates does.
func expiry(chains [][]*x509.Certificate) (last time.Time) {
	for _, chain := range chains {
		chainExpiry := chain[0].NotAfter
		for _, c := range chain[1:] {
			if c.NotAfter.Before(chainExpiry) {
				chainExpiry = c.NotAfter
			}
		}
		if chainExpiry.After(last) {
			last = chainExpiry
		}
	}
	return last
}

// verifyError returns an error that says what is wrong with the certificate, and what to do.
func (s *fileSet) verifyError(options Options, now time.Time, err error) error {
	cert, ca := options.Paths.Cert, options.Paths.CA
	var invalid x509.CertificateInvalidError
	switch {
	case now.Before(s.leaf.NotBefore):
		return textfile.FlagErrorf("--tls-cert", " %s is not valid before %s: check the clock of this machine", cert, s.leaf.NotBefore.UTC().Format(time.RFC3339))
	case now.After(s.leaf.NotAfter):
		return textfile.FlagErrorf("--tls-cert", " %s expired at %s: create a new certificate", cert, s.leaf.NotAfter.UTC().Format(time.RFC3339))
	case errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage && options.Host != "":
		return textfile.FlagErrorf("--tls-cert", " %s: the certificate of a node needs extendedKeyUsage = serverAuth, clientAuth", cert)
	case errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage:
		return textfile.FlagErrorf("--tls-cert", " %s: the certificate of a client needs extendedKeyUsage = clientAuth", cert)
	}
	return textfile.FlagErrorf("--tls-cert", " %s is not signed by a CA of --tls-ca %s: %w", cert, ca, err)
}

// namesOf lists the hosts of a certificate, for messages.
func namesOf(c *x509.Certificate) string {
	names := append([]string(nil), c.DNSNames...)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) == 0 {
		return "no host"
	}
	const shownMax = 5
	if len(names) > shownMax {
		names = append(names[:shownMax], "...")
	}
	return strings.Join(names, " ")
}

// configure makes the TLS configurations that all handshakes with this set share.
func (s *fileSet) configure(authorities *x509.CertPool) {
	s.serverOnly = &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{s.certificate},
		RootCAs:                authorities,
		SessionTicketsDisabled: true,
	}
	s.mutual = s.serverOnly.Clone()
	s.mutual.ClientAuth = tls.RequireAndVerifyClientCert
	s.mutual.ClientCAs = authorities
	// Show the certificate to every server that asks. By default the library does not show it to a
	// server that does not name its CA, and then both ends only learn that there was no
	// certificate.
	s.mutual.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &s.certificate, nil }
}
