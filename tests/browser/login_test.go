//go:build browser

package browser

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestLoginAndProxy uses every request of the page over TLS as a user, at the node and behind a proxy with a prefix.
func TestLoginAndProxy(t *testing.T) {
	needBrowser(t)
	ca, c := tlstest.NewCA(t, "ca"), processes.New(t, 1)
	flags := func(pair tlstest.Pair) []string {
		f := tlstest.FilesIn(t.TempDir())
		f.Write(t, pair, ca)
		return []string{"--tls-ca", f.CA, "--tls-cert", f.Cert, "--tls-key", f.Key}
	}
	node, gossipKey := ca.Node(t, "127.0.0.1"), filepath.Join(t.TempDir(), "gossip.key")
	tlstest.Replace(t, gossipKey, []byte(strings.Repeat("5a", 16)))
	c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{node.TLS(t)}}
	c.Adjust = func(_ int, line []string) []string {
		return slices.Concat(line, []string{"--gossip-key-file", gossipKey}, flags(node))
	}
	c.StartAll()
	asOperator := append(flags(ca.Issue(t, func(x *x509.Certificate) { x.Subject.CommonName = "ops" })), "--server", c.GRPC(0))
	run := func(args ...string) string { return strings.TrimSpace(c.MustRun(append(args, asOperator...)...)) }
	run("init", "--wait", "--shards", "16", "--replicas", "1")
	run("put", "app:stock", "v")
	run("put", "secret:plan", "v")
	password := run("user", "set", "web", "on ~app:* +flotilla|status", "--generate-password")

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: c.HTTP(0)})
	proxy.Transport = c.HTTPClient(&tls.Config{RootCAs: ca.Pool()}).Transport
	mux := http.NewServeMux()
	mux.Handle("/ops/flotilla/", http.StripPrefix("/ops/flotilla", proxy))
	front := httptest.NewTLSServer(mux)
	t.Cleanup(front.Close)

	for _, address := range []string{c.HTTP(0) + "/", front.Listener.Addr().String() + "/ops/flotilla/"} {
		p := openTab(t, "https://"+url.UserPassword("web", password).String()+"@"+address, 1440, 1000)
		p.waitText("#summary", "the node is up")
		p.do(chromedp.Click(chromedp.CSS("#measure")))
		p.waitText("#usage", "1 key", "app:stock", "Only keys that you may read are counted.")
		p.find("other:key")
		p.waitText("#why", "whether it exists or not", "generation")
		p.wantNoText("body", "secret")
	}
}
