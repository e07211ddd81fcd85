package compat

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// label matches the name of a label of a series.
var label = regexp.MustCompile(`[{,](\w+)="`)

// TestMetricsCompat: dashboards and alerts find their series, with their types and
// labels. Some series exist only with TLS, and some only after a call at the etcd port.
func TestMetricsCompat(t *testing.T) {
	const local = "127.0.0.1:0"
	ca := tlstest.NewCA(t, "ca")
	files := tlstest.FilesIn(t.TempDir())
	files.Write(t, ca.Node(t, "127.0.0.1"), ca)
	n, err := node.Start(node.Options{Name: "n1", DataDir: filepath.Join(t.TempDir(), "n1"), Listen: local, GossipListen: local, RespListen: local, HTTPListen: local,
		EtcdListen: local, TLS: tlsfiles.Paths{CA: files.CA, Cert: files.Cert, Key: files.Key}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	defer n.Stop(context.WithoutCancel(ctx))
	if err := n.Init(ctx, 4, 1, 1); err != nil {
		t.Fatal(err)
	}
	if err := n.WaitReady(ctx, func(string) {}); err != nil {
		t.Fatal(err)
	}
	browser := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool()}}}
	defer browser.CloseIdleConnections()
	call, err := browser.Post("https://"+n.Addresses().Etcd+"/v3/maintenance/status", "application/json", strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	call.Body.Close() // a refused call counts too
	response, err := browser.Get("https://" + n.Addresses().HTTP + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	seriesIn(string(page)).Compare(t, ".", "metrics.txt")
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
