package cli

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
)

func TestTheCAFileForRedisMayHaveARevocationList(t *testing.T) {
	ca, file := tlstest.NewCA(t, "ca"), tlstest.FilesIn(t.TempDir()).CA
	stolen := ca.Node(t, "127.0.0.1")
	tlstest.Replace(t, file, slices.Concat(ca.PEM, ca.Revoke(t, stolen.Cert)))
	server, err := (&RedisFlags{ca: file}).WithCredentials(remote.Server{TLS: new(tls.Config)})
	if err != nil {
		t.Fatal(err)
	}
	state := tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{stolen.TLS(t).Leaf}}}
	if verify := server.TLS.VerifyConnection; verify == nil || verify(state) == nil {
		t.Error("a revoked server is accepted")
	}
}

func TestRedisTLSFilesAreReadHoweverTheyWereSaved(t *testing.T) {
	ca := tlstest.NewCA(t, "ca")
	files := tlstest.FilesIn(t.TempDir())
	files.Write(t, ca.Client(t), ca)
	flags := RedisFlags{ca: files.CA, cert: files.Cert, key: files.Key}
	for _, path := range []string{files.CA, files.Cert, files.Key} {
		plain, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for name, content := range saved.Variants(string(plain)) {
			tlstest.Replace(t, path, content)
			if _, err := flags.Server("rediss://localhost"); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		tlstest.Replace(t, path, plain)
	}
}
