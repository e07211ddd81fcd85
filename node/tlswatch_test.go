package node

import (
	"crypto/tls"
	"strings"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node/internal/security"
)

func TestReplacingTheCAInTheWrongOrder(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		oldCA, nextCA := tlstest.NewCA(t, "old"), tlstest.NewCA(t, "next")
		cl.adjust = func(i int, o *Options) { o.TLS = tlsFiles(t, oldCA, cl.Nodes[i].Host) }
		cl.TLS = &tls.Config{RootCAs: oldCA.Pool(), Certificates: []tls.Certificate{oldCA.Client(t).TLS(t)}}
		nodes := cl.createCluster(3)
		// step gives the changed nodes new certificates from signer, and a new list of trusted CAs. It then checks that
		// the status has a warning only if wantWarning is true.
		step := func(what string, wantWarning bool, changed []testNode, signer *tlstest.CA, trusted ...*tlstest.CA) {
			t.Helper()
			for _, n := range changed {
				tlstest.Files(n.options.TLS).Write(t, signer.Node(t, hostOf(n)), trusted...)
			}
			time.Sleep(3 * security.TrustCheckEvery)
			warnings := succeed(nodes[0].ctrl.GetStatus(t.Context(), new(v1.GetStatusRequest)))(t).Warnings
			if strings.Contains(strings.Join(warnings, " "), "new TLS connections") != wantWarning {
				t.Errorf("%s: the warnings are %q, want one about TLS to be present: %v", what, warnings, wantWarning)
			}
		}
		step("a certificate that the node itself does not trust is ignored", false, nodes[:1], nextCA, oldCA)
		step("a new certificate before the others trust it", true, nodes[:1], nextCA, oldCA, nextCA)
		step("all trust both", false, nodes[1:], oldCA, oldCA, nextCA)
		step("the old CA is removed too early", true, nodes[:1], nextCA, nextCA)
		step("all have new certificates", false, nodes[1:], nextCA, oldCA, nextCA)
	})
}
