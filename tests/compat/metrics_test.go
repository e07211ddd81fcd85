package compat

import (
	"crypto/tls"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// label matches the name of a label of a series.
var label = regexp.MustCompile(`[{,](\w+)="`)

// TestMetricsCompat: dashboards and alerts find their series, with their types and
// labels. Some series exist only with TLS, and some only after a call at the etcd port.
func TestMetricsCompat(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		ca, files := tlstest.NewCA(t, "ca"), tlstest.FilesIn(t.TempDir())
		files.Write(t, ca.Node(t, c.Nodes[c.Add()].Host), ca)
		c.Adjust = func(i int, o *node.Options) { o.TLS, o.EtcdListen = tlsfiles.Paths(files), c.Etcd(i) }
		c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		c.Found(1, cluster.Shape{Shards: 4, Groups: 1})
		call, err := c.Browser(c.TLS).Post("https://"+c.Etcd(0)+"/v3/maintenance/status", "application/json", strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		call.Body.Close() // a refused call counts too
		_, page := c.Get(0, "/metrics")
		seriesIn(page).Compare(t, ".", "metrics.txt")
	})
}

// seriesIn reads the text format of Prometheus.
func seriesIn(page string) Offers {
	offers := make(Offers)
	for line := range strings.Lines(page) {
		if words := strings.Fields(line); strings.HasPrefix(line, "# TYPE flotilla_") {
			offers["metric "+words[2]] = words[3]
			continue
		}
		series, _, _ := strings.Cut(line, " ")
		name, _, _ := strings.Cut(series, "{")
		for _, found := range label.FindAllStringSubmatch(series, -1) {
			if strings.HasPrefix(name, "flotilla_") && found[1] != "le" {
				offers["metric "+name+" label "+found[1]] = "text"
			}
		}
	}
	return offers
}
