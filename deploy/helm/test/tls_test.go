package test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// writeSecrets creates the files that the chart's README asks for.
func (k *kubernetes) writeSecrets() {
	k.t.Helper()
	// kind is the type of the PEM block. If it is empty, the bytes are written as they are.
	write := func(name, kind string, bytes []byte) {
		text := bytes
		if kind != "" {
			text = pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: bytes})
		}
		if err := os.WriteFile(filepath.Join(k.kubelet.secrets, name), text, 0o644); err != nil {
			k.t.Fatal(err)
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		k.t.Fatal(err)
	}
	service := k.release.name
	certificate := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "flotilla"},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(time.Hour),
		// The certificate is self-signed.
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:              []string{"*." + service + "-peers." + k.release.namespace + ".svc", service},
	}
	certificateDER, err := x509.CreateCertificate(rand.Reader, certificate, certificate, key.Public(), key)
	if err != nil {
		k.t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		k.t.Fatal(err)
	}
	write("ca.crt", "CERTIFICATE", certificateDER)
	write("tls.crt", "CERTIFICATE", certificateDER)
	write("tls.key", "PRIVATE KEY", keyDER)
	write("gossip.key", "", []byte(strings.Repeat("k", 32)))
}

// clientEnv returns the environment for clients. It names the certificates if
// the chart uses TLS.
func (k *kubernetes) clientEnv() []string {
	env := os.Environ()
	if k.objects.nodes.Spec.Template.Spec.Volumes[0].Projected == nil {
		return env
	}
	for name, file := range map[string]string{"FLOTILLA_TLS_CA": "ca.crt", "FLOTILLA_TLS_CERT": "tls.crt", "FLOTILLA_TLS_KEY": "tls.key"} {
		env = append(env, name+"="+filepath.Join(k.kubelet.secrets, file))
	}
	return env
}
