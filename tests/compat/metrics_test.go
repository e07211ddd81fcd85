package compat

import (
	"crypto/tls"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/reference"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// labelName matches the name of a label of a series.
var labelName = regexp.MustCompile(`[{,](\w+)="`)

// TestMetricsCompat checks that the released metrics still exist with the same types and labels, and that the manual
// lists all metrics. Some series exist only with TLS or a peer, and some only after a call at the etcd port.
func TestMetricsCompat(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		ca := tlstest.NewCA(t, "ca")
		c.Adjust = func(i int, o *node.Options) {
			files := tlstest.FilesIn(t.TempDir())
			files.Write(t, ca.Node(t, c.Nodes[i].Host), ca)
			o.TLS = tlsfiles.Paths(files)
			o.EtcdListen = c.Etcd(i)
		}
		c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		c.Bootstrap(2, cluster.Shape{Shards: 4, Groups: 1, Replicas: 1})
		time.Sleep(5 * time.Second) // The nodes measure their round trip.
		response, err := c.HTTPClient(c.TLS).Post("https://"+c.Etcd(0)+"/v3/maintenance/status", "application/json", strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close() // even a refused call creates the series
		_, metricsText := c.HTTPGet(0, "/metrics")
		seriesIn(metricsText).Compare(t, ".", "metrics.txt")
		reference.Check(t, "../../docs/reference/metrics.md", metricsReference(metricsText))
	})
}

// metricsReference generates docs/reference/metrics.md from metrics in the Prometheus text format.
func metricsReference(metricsText string) string {
	var text strings.Builder
	text.WriteString("# Metrics\n\nA node serves these series at `/metrics`, beside those of the Go runtime and the process. " +
		"[Monitoring](../monitoring.md) says which ones to watch.\n\n| name | type | labels | meaning |\n|---|---|---|---|\n")
	offers := seriesIn(metricsText)
	for line := range strings.Lines(metricsText) {
		if !strings.HasPrefix(line, "# HELP flotilla_") {
			continue
		}
		name, help, _ := strings.Cut(strings.TrimSpace(strings.TrimPrefix(line, "# HELP ")), " ")
		var labels []string
		for offer := range offers {
			if series, label, isLabel := strings.Cut(offer, " label "); isLabel && (series == "metric "+name || series == "metric "+name+"_sum") {
				labels = append(labels, label)
			}
		}
		slices.Sort(labels)
		fmt.Fprintf(&text, "| `%s` | %s | %s | %s |\n", name, offers["metric "+name], strings.Join(labels, ", "), reference.Cell(help))
	}
	return text.String()
}

// seriesIn parses metrics in the Prometheus text format.
func seriesIn(metricsText string) Offers {
	offers := make(Offers)
	for line := range strings.Lines(metricsText) {
		if words := strings.Fields(line); strings.HasPrefix(line, "# TYPE flotilla_") {
			offers["metric "+words[2]] = words[3]
			continue
		}
		series, _, _ := strings.Cut(line, " ")
		name, _, _ := strings.Cut(series, "{")
		for _, match := range labelName.FindAllStringSubmatch(series, -1) {
			if strings.HasPrefix(name, "flotilla_") && match[1] != "le" {
				offers["metric "+name+" label "+match[1]] = "text"
			}
		}
	}
	return offers
}
