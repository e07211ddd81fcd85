package tlstest

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Validity is how long a certificate remains valid, and how long it has already been valid.
const Validity = time.Hour

// CA signs certificates.
type CA struct {
	// PEM is the certificate of the CA.
	PEM []byte

	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

// NewCA creates a self-signed CA.
func NewCA(t testing.TB, name string) *CA {
	t.Helper()
	return newCA(t, name, time.Now().Add(Validity), nil)
}

// NewExpiredCA creates a self-signed CA that has expired.
func NewExpiredCA(t testing.TB, name string) *CA {
	t.Helper()
	return newCA(t, name, time.Now().Add(-time.Minute), nil)
}

// Intermediate creates a CA that ca has signed.
func (ca *CA) Intermediate(t testing.TB, name string) *CA {
	t.Helper()
	return newCA(t, name, time.Now().Add(Validity), ca)
}

// newCA creates a CA signed by parent, or a self-signed one if parent is nil.
func newCA(t testing.TB, name string, notAfter time.Time, parent *CA) *CA {
	t.Helper()
	template := &x509.Certificate{
		SerialNumber:          serial(t),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Now().Add(-Validity),
		NotAfter:              notAfter,
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	ca := &CA{certificate: template, key: newKey(t)}
	if parent == nil {
		parent = ca
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.certificate, ca.key.Public(), parent.key)
	if err != nil {
		t.Fatal(err)
	}
	ca.certificate, err = x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	ca.PEM = encode("CERTIFICATE", der)
	return ca
}

// Pool returns a pool with only this CA.
func (ca *CA) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(ca.certificate)
	return pool
}

// Pair is a certificate and its key in PEM.
type Pair struct{ Cert, Key []byte }

// Node issues a certificate for a node that others reach at the given hosts.
func (ca *CA) Node(t testing.TB, hosts ...string) Pair {
	t.Helper()
	return ca.NodeWith(t, func(*x509.Certificate) {}, hosts...)
}

// NodeWith is like Node. The given function may modify the certificate before it is signed.
func (ca *CA) NodeWith(t testing.TB, adjust func(*x509.Certificate), hosts ...string) Pair {
	t.Helper()
	return ca.Issue(t, func(c *x509.Certificate) {
		defer adjust(c)
		c.Subject.CommonName = "node"
		c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
		for _, host := range hosts {
			if ip := net.ParseIP(host); ip != nil {
				c.IPAddresses = append(c.IPAddresses, ip)
			} else {
				c.DNSNames = append(c.DNSNames, host)
			}
		}
	})
}

// Client issues a certificate for a client.
func (ca *CA) Client(t testing.TB) Pair {
	t.Helper()
	return ca.Issue(t, func(*x509.Certificate) {})
}

// User issues a certificate for a client that is the user with this name.
func (ca *CA) User(t testing.TB, name string) Pair {
	t.Helper()
	return ca.Issue(t, func(c *x509.Certificate) { c.Subject.CommonName = name })
}

// Issue issues a client's certificate. The given function may modify it before it is signed.
func (ca *CA) Issue(t testing.TB, adjust func(*x509.Certificate)) Pair {
	t.Helper()
	template := &x509.Certificate{
		SerialNumber: serial(t),
		Subject:      pkix.Name{CommonName: "test"},
		NotBefore:    time.Now().Add(-Validity),
		NotAfter:     time.Now().Add(Validity),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	adjust(template)
	key := newKey(t)
	der, err := x509.CreateCertificate(rand.Reader, template, ca.certificate, key.Public(), ca.key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return Pair{Cert: encode("CERTIFICATE", der), Key: encode("PRIVATE KEY", keyDER)}
}

// Revoke returns a revocation list in PEM that names the given certificates, which are in PEM too. The list is outdated after
// half of Validity.
func (ca *CA) Revoke(t testing.TB, certificates ...[]byte) []byte {
	t.Helper()
	return ca.RevokeWith(t, func(*x509.RevocationList) {}, certificates...)
}

// RevokeWith is like Revoke. The given function may modify the list before it is signed.
func (ca *CA) RevokeWith(t testing.TB, adjust func(*x509.RevocationList), certificates ...[]byte) []byte {
	t.Helper()
	list := &x509.RevocationList{Number: serial(t), ThisUpdate: time.Now().Add(-Validity), NextUpdate: time.Now().Add(Validity / 2)}
	for _, text := range certificates {
		block, _ := pem.Decode(text)
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: c.SerialNumber, RevocationTime: list.ThisUpdate})
	}
	adjust(list)
	der, err := x509.CreateRevocationList(rand.Reader, list, ca.certificate, ca.key)
	if err != nil {
		t.Fatal(err)
	}
	return encode("X509 CRL", der)
}

// MakeExpired makes a certificate expired. Like MakeNotYetValid, it is an argument for Issue.
func MakeExpired(c *x509.Certificate)     { c.NotAfter = time.Now().Add(-time.Minute) }
func MakeNotYetValid(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Minute) }

// TLS returns the pair as a tls.Certificate.
func (p Pair) TLS(t testing.TB) tls.Certificate {
	t.Helper()
	certificate, err := tls.X509KeyPair(p.Cert, p.Key)
	if err != nil {
		t.Fatal(err)
	}
	return certificate
}

// Serial returns the serial number of the certificate.
func (p Pair) Serial(t testing.TB) *big.Int {
	t.Helper()
	return p.TLS(t).Leaf.SerialNumber
}

// Files are the paths of a CA file, a certificate and its key.
type Files struct{ CA, Cert, Key string }

// FilesIn returns the paths of the three files in dir. It does not create them.
func FilesIn(dir string) Files {
	return Files{filepath.Join(dir, "ca.crt"), filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key")}
}

// Write replaces the three files, each atomically. The CA file contains all the given CAs.
func (f Files) Write(t testing.TB, pair Pair, cas ...*CA) {
	t.Helper()
	var bundle [][]byte
	for _, ca := range cas {
		bundle = append(bundle, ca.PEM)
	}
	Replace(t, f.CA, bytes.Join(bundle, nil))
	Replace(t, f.Cert, pair.Cert)
	Replace(t, f.Key, pair.Key)
}

// Replace atomically replaces a file.
func Replace(t testing.TB, path string, content []byte) {
	t.Helper()
	tempPath := path + ".next"
	if err := os.WriteFile(tempPath, content, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(tempPath, path); err != nil {
		t.Fatal(err)
	}
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func serial(t testing.TB) *big.Int {
	t.Helper()
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 100))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
