package virtual

import (
	"crypto/tls"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// TestANewCertificateIsTaken checks that a node uses a new certificate "within ten seconds" (docs/reference/security.md,
// Replace certificates and keys).
func TestANewCertificateIsTaken(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		ca, files, host := tlstest.NewCA(t, "ca"), tlstest.FilesIn(t.TempDir()), c.Nodes[c.AddNode()].Host
		files.Write(t, ca.Node(t, host), ca)
		c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		c.Adjust = func(_ int, o *node.Options) { o.TLS = tlsfiles.Paths(files) }
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 1})

		newCertificate := ca.Node(t, host)
		files.Write(t, newCertificate, ca)
		time.Sleep(10 * time.Second)
		conn, err := c.DialTLS(t.Context(), c.RESP(0), c.TLS)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if certificate := conn.(*tls.Conn).ConnectionState().PeerCertificates[0]; certificate.SerialNumber.Cmp(newCertificate.Serial(t)) != 0 {
			t.Error("the node still shows its old certificate")
		}
	})
}
