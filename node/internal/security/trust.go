package security

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TrustCheckEvery is how often a node checks whether it has new TLS files to try.
const TrustCheckEvery = 10 * time.Second

// Peers says how to reach the other nodes.
type Peers struct {
	// Map returns the latest shard map, or nil.
	Map   func() *shardmap.Map
	Alive func(raft.NodeID) bool
	// DialOptions returns the options for gRPC connections to other nodes.
	DialOptions func() []grpc.DialOption
}

// WatchTrust tests new TLS files against the other nodes, until no handshake fails. Until then, links between nodes outlive
// their CA, so that replacing it in the wrong order causes a warning instead of an outage. The node uses the files anyway,
// because an operator must be able to drop a stolen CA at once.
func (s TLS) WatchTrust(ctx context.Context, peers Peers, logger *slog.Logger) {
	for tick.Sleep(ctx, TrustCheckEvery) == nil {
		m := peers.Map()
		if m == nil {
			continue
		}
		s.Files.Test(func() bool {
			warning, hasReachedAll := s.findMismatch(ctx, peers, m)
			if warning == "" {
				s.mismatch.Store(nil)
			} else if s.mismatch.Swap(&warning) == nil {
				logger.Warn("the new TLS files do not match those of another node", "problem", warning)
			}
			return hasReachedAll
		})
	}
}

// findMismatch returns a warning about the first live node with which a handshake fails, or "".
func (s TLS) findMismatch(ctx context.Context, peers Peers, m *shardmap.Map) (warning string, hasReachedAll bool) {
	hasReachedAll = true
	for _, peer := range m.Nodes {
		if !peers.Alive(peer.ID) {
			continue
		}
		result := status.Convert(s.connectAnew(ctx, peers, peer.Addr))
		if result.Code() == codes.Unavailable || result.Code() == codes.DeadlineExceeded {
			hasReachedAll = false
		}
		// gRPC keeps only the text of a handshake's error.
		if _, reason, isTLSError := strings.Cut(result.Message(), "tls: "); isTLSError {
			return fmt.Sprintf("new TLS connections to %s fail (%s): put both the old and the new CA into --tls-ca "+
				"on all nodes before you restart any", peer.Name, strings.TrimSuffix(reason, `"`)), false
		}
	}
	return "", hasReachedAll
}

// connectAnew makes a call over a new connection, for which both ends check the certificate of the other.
func (s TLS) connectAnew(ctx context.Context, peers Peers, addr string) error {
	options := append(peers.DialOptions(), grpc.WithTransportCredentials(s.Credentials()), grpc.WithNoProxy())
	conn, err := grpc.NewClient("passthrough:///"+addr, options...)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, HandshakeTimeout)
	defer cancel()
	_, err = healthv1.NewHealthClient(conn).Check(ctx, new(healthv1.HealthCheckRequest))
	return err
}

// Problems says why the node could not start or rejoin with its TLS files. Their expiry
// is reported separately, in the vitals.
func (s TLS) Problems() (problems []string) {
	if s.Files == nil {
		return nil
	}
	if reason := s.Files.InvalidReason(); reason != "" {
		problems = append(problems, "it could not restart, because its TLS files are invalid: "+reason)
	}
	if mismatch := s.mismatch.Load(); mismatch != nil {
		problems = append(problems, *mismatch)
	}
	return problems
}

// Warnings says why the node's revocation lists may lack revocations.
func (s TLS) Warnings() []string {
	if s.Files == nil {
		return nil
	}
	if warning := s.Files.ListWarning(); warning != "" {
		return []string{warning}
	}
	return nil
}
