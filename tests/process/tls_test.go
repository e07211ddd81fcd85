//go:build process

package process

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// tlsCluster is a cluster of three processes that use TLS, together with the certificate that its clients present.
type tlsCluster struct {
	*processes.Cluster
	t   *testing.T
	dir string
	// gossipKeyPath is the path of the gossip key file.
	gossipKeyPath string
	// files holds the TLS files of each node.
	files []tlstest.Files

	// trustedCAs holds the CAs that clients trust.
	trustedCAs *x509.CertPool
	clientCert atomic.Pointer[tls.Certificate]
}

func newTLSCluster(t *testing.T, ca *tlstest.CA) *tlsCluster {
	t.Helper()
	c := &tlsCluster{Cluster: processes.New(t, 3), t: t, dir: t.TempDir(), trustedCAs: ca.Pool()}
	var secret [16]byte
	rand.Read(secret[:])
	c.gossipKeyPath = filepath.Join(c.dir, "gossip.key")
	if err := os.WriteFile(c.gossipKeyPath, []byte(hex.EncodeToString(secret[:])), 0o600); err != nil {
		t.Fatal(err)
	}
	c.useClientCert(ca.Client(t))
	for i := range c.Nodes {
		c.files = append(c.files, tlstest.FilesIn(t.TempDir()))
		c.files[i].Write(t, ca.Node(t, "127.0.0.1"), ca)
	}
	c.TLS = c.clientTLSConfig()
	c.Adjust = func(i int, line []string) []string {
		return slices.Concat(line, []string{"--gossip-key-file", c.gossipKeyPath}, tlsFlags(c.files[i]))
	}
	return c
}

// tlsFlags returns the command-line flags for a set of TLS files.
func tlsFlags(f tlstest.Files) []string {
	return []string{"--tls-ca", f.CA, "--tls-cert", f.Cert, "--tls-key", f.Key}
}

// useClientCert makes clients present pair from now on.
func (c *tlsCluster) useClientCert(pair tlstest.Pair) {
	certificate := pair.TLS(c.t)
	c.clientCert.Store(&certificate)
}

func (c *tlsCluster) clientTLSConfig() *tls.Config {
	return &tls.Config{
		RootCAs:    c.trustedCAs,
		ServerName: "127.0.0.1",
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return c.clientCert.Load(), nil
		},
	}
}

// rotate gives every node a new certificate from signer and a new list of trusted CAs. It waits until each node
// presents its new certificate on all TLS ports.
func (c *tlsCluster) rotate(signer *tlstest.CA, trusted ...*tlstest.CA) {
	c.t.Helper()
	for i := range c.Nodes {
		pair := signer.Node(c.t, "127.0.0.1")
		c.files[i].Write(c.t, pair, trusted...)
		for _, addr := range []string{c.GRPC(i), c.RESP(i), c.HTTP(i)} {
			wait.NoError(c.t, func() error { return c.checkServerCert(addr, pair.Serial(c.t)) })
		}
	}
}

// checkServerCert returns an error unless the server at addr presents a certificate with the given serial number.
func (c *tlsCluster) checkServerCert(addr string, serial *big.Int) error {
	conn, err := tls.Dial("tcp", addr, c.clientTLSConfig())
	if err != nil {
		return err
	}
	defer conn.Close()
	if presented := conn.ConnectionState().PeerCertificates[0].SerialNumber; presented.Cmp(serial) != 0 {
		return fmt.Errorf("%s shows certificate %x, not %x yet", addr, presented, serial)
	}
	return nil
}

// TestTLS starts three nodes with TLS and runs the usual commands. It then replaces all certificates and the CA under
// load, without a restart. A node that restarts afterwards must be accepted by the others. No request may fail.
func TestTLS(t *testing.T) {
	t.Parallel()
	oldCA, newCA := tlstest.NewCA(t, "old"), tlstest.NewCA(t, "next")
	c := newTLSCluster(t, oldCA)
	c.trustedCAs.AppendCertsFromPEM(newCA.PEM)
	operatorFiles := tlstest.FilesIn(t.TempDir())
	operatorFiles.Write(t, oldCA.Client(t), oldCA)
	c.Flags = tlsFlags(operatorFiles)
	c.Bootstrap(3, cluster.Shape{Shards: 64})

	c.MustRun("put", "k", "v")
	if got := c.MustRun("get", "k"); got != "v" {
		t.Errorf("get printed %q, want v", got)
	}
	if got := c.MustRun("status"); strings.Count(got, "127.0.0.1") < 9 {
		t.Errorf("status does not show three nodes with their addresses:\n%s", got)
	}
	c.MustRun("bench", "--duration", "1s", "--keys", "100", "--clients", "8")
	c.MustRun("check", "--duration", "1s", "--clients", "4")
	c.tryWithoutTLS()

	// Replace the CA in three steps: trust both CAs, sign with the new one, and stop trusting the old one. The last step
	// closes the connections that have used a certificate of the old one.
	c.rotate(oldCA, oldCA, newCA)
	c.useClientCert(newCA.Client(t))
	client := c.Redis(0)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	waitWriters := startCounterLoad(ctx, client, counterKeyNames(8))
	waitCounter(t, client, "counter-0", 50)
	c.rotate(newCA, oldCA, newCA)
	c.rotate(newCA, newCA)
	c.Stop(2)
	c.Start(2)
	c.WaitReady(2)
	valueAfterRestart, err := client.Get(t.Context(), "counter-0").Int()
	if err != nil {
		t.Fatal(err)
	}
	waitCounter(t, client, "counter-0", valueAfterRestart+50)
	stop()
	gap, total := checkWriters(t, client, waitWriters())
	t.Logf("%d increments while all certificates were replaced and a node restarted, longest gap %s", total, gap)

	wantFailure(t, c.Args("get", "k", "--timeout", "3s"), "no CA in --tls-ca signed the node's certificate")
	operatorFiles.Write(t, oldCA.Client(t), oldCA, newCA)
	wantFailure(t, c.Args("status"), "does not trust the CA that signed the certificate in --tls-cert")
	operatorFiles.Write(t, newCA.Client(t), newCA)
	if got := c.MustRun("get", "k"); got != "v" {
		t.Errorf("get with the new CA printed %q, want v", got)
	}

	// An invalid file is logged and otherwise ignored.
	tlstest.Replace(t, c.files[0].Cert, []byte("nonsense"))
	c.Process(0).WaitLine("the new TLS files are invalid", wait.Deadline)
	if got := c.MustRun("get", "k"); got != "v" {
		t.Errorf("get after a certificate file became invalid printed %q, want v", got)
	}
	c.Stop(1)
	c.Start(1)
	c.WaitReady(1)
}

// tryWithoutTLS checks that the gRPC, Redis and HTTP ports refuse plain text.
func (c *tlsCluster) tryWithoutTLS() {
	c.t.Helper()
	for _, args := range [][]string{{"status"}, {"get", "k", "--timeout", "3s"}} {
		wantFailure(c.t, append(args, "--server", c.GRPC(0)), "requires TLS", "--tls-ca")
	}
	wait.NoError(c.t, func() error { return checkRefusesPlainText(c.RESP(0)) })
	response, err := http.Get("http://" + c.HTTP(0) + "/metrics")
	if err != nil {
		c.t.Fatal(err)
	}
	response.Body.Close()
	if response.StatusCode != http.StatusBadRequest {
		c.t.Errorf("/metrics without TLS returned %s, want 400", response.Status)
	}
	response, err = c.HTTPClient(&tls.Config{RootCAs: c.trustedCAs}).Get("https://" + c.HTTP(0) + "/readyz")
	if err != nil {
		c.t.Fatal(err)
	}
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		c.t.Errorf("/readyz over TLS returned %s, want 200", response.Status)
	}
}

// TestTLSRefusals checks the TLS configurations with which a node refuses to start.
func TestTLSRefusals(t *testing.T) {
	t.Parallel()
	ca, otherCA := tlstest.NewCA(t, "ca"), tlstest.NewCA(t, "other")
	freePort := porttest.ReserveBlock(t)
	for name, test := range map[string]struct {
		pair       tlstest.Pair
		listen     string
		extraFlags []string
		want       []string
	}{
		"signed by another CA": {otherCA.Node(t, "127.0.0.1"), "127.0.0.1", nil, []string{"is not signed by a CA of --tls-ca"}},
		"a client certificate": {ca.Client(t), "127.0.0.1", nil, []string{"serverAuth, clientAuth"}},
		"for another host":     {ca.Node(t, "n9.example"), "127.0.0.1", nil, []string{"is valid for n9.example, but others reach this node at 127.0.0.1", "--advertise"}},
		"every address":        {ca.Node(t, "127.0.0.1"), "0.0.0.0", []string{"--insecure"}, []string{"set --advertise"}},
		"no gossip key":        {ca.Node(t, "127.0.0.1"), "0.0.0.0", []string{"--advertise", "127.0.0.1"}, []string{"--gossip-key-file", "--insecure"}},
		"advertised name":      {ca.Node(t, "127.0.0.1"), "127.0.0.1", []string{"--advertise", "n1.example"}, []string{"is valid for 127.0.0.1, but others reach this node at n1.example"}},
	} {
		t.Run(name, func(t *testing.T) {
			files := tlstest.FilesIn(t.TempDir())
			files.Write(t, test.pair, ca)
			args := []string{"start", "--name", "x", "--data-dir", filepath.Join(t.TempDir(), "x"), "--listen", net.JoinHostPort(test.listen, strconv.Itoa(freePort))}
			wantFailure(t, slices.Concat(args, tlsFlags(files), test.extraFlags), test.want...)
		})
	}
}

func checkRefusesPlainText(addr string) error {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(wait.Deadline))
	fmt.Fprint(conn, "*1\r\n$4\r\nPING\r\n")
	if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, "this port speaks TLS") {
		return fmt.Errorf("PING without TLS gets %q (%v)", line, err)
	}
	return nil
}
