package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// trustCheckEvery is how often a node checks whether it has new TLS files to try.
const trustCheckEvery = 10 * time.Second

// watchTrust tests new TLS files against the other nodes, until no handshake fails.
// Established connections outlive a CA, so replacing it in the wrong order would otherwise
// go unnoticed until they break. The node uses the files anyway, because an operator must
// be able to drop a stolen CA at once.
func (n *Node) watchTrust(ctx context.Context) {
	var testedChanges uint64
	for tick.Sleep(ctx, trustCheckEvery) == nil {
		changes, m := n.security.files.Changes(), n.ctrl.Maps().Current()
		if changes == testedChanges || m == nil {
			continue
		}
		warning := n.findMismatch(ctx, m)
		if warning == "" {
			testedChanges = changes
			n.security.mismatch.Store(nil)
		} else if n.security.mismatch.Swap(&warning) == nil {
			n.logger.Warn("the new TLS files do not match those of another node", "problem", warning)
		}
	}
}

// findMismatch returns a warning about the first live node with which a handshake fails, or "".
func (n *Node) findMismatch(ctx context.Context, m *shardmap.Map) string {
	for _, peer := range m.Nodes {
		if !n.transport.Alive(peer.ID) {
			continue
		}
		// gRPC keeps only the text of a handshake's error.
		if _, reason, isTLSError := strings.Cut(status.Convert(n.connectAnew(ctx, peer.Addr)).Message(), "tls: "); isTLSError {
			return fmt.Sprintf("new TLS connections to %s fail (%s): put both the old and the new CA into --tls-ca "+
				"on all nodes before you restart any", peer.Name, strings.TrimSuffix(reason, `"`))
		}
	}
	return ""
}

// connectAnew makes a call over a new connection, for which both ends check the certificate of the other.
func (n *Node) connectAnew(ctx context.Context, addr string) error {
	options := append(n.env.dialOptions(), grpc.WithTransportCredentials(n.security.credentials()), grpc.WithNoProxy())
	conn, err := grpc.NewClient("passthrough:///"+addr, options...)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	_, err = healthv1.NewHealthClient(conn).Check(ctx, new(healthv1.HealthCheckRequest))
	return err
}

// tlsProblems says why the node could not start or rejoin with its TLS files. Their expiry
// is reported separately, in the vitals.
func (n *Node) tlsProblems() (problems []string) {
	if n.security.files == nil {
		return nil
	}
	if reason := n.security.files.InvalidReason(); reason != "" {
		problems = append(problems, "it could not restart, because its TLS files are invalid: "+reason)
	}
	if mismatch := n.security.mismatch.Load(); mismatch != nil {
		problems = append(problems, *mismatch)
	}
	return problems
}
