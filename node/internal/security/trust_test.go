package security

import (
	"context"
	"errors"
	"net"
	"testing"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestANodeThatIsNotReachedProvesNothing checks that new files do not pass their test without a handshake. Otherwise a
// brief outage would end the links that no new ones can replace.
func TestANodeThatIsNotReachedProvesNothing(t *testing.T) {
	for name, dial := range map[string]func(context.Context, string) (net.Conn, error){
		"refusing": func(context.Context, string) (net.Conn, error) { return nil, errors.New("connection refused") },
		"silent":   func(ctx context.Context, _ string) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() },
	} {
		bubble.Test(t, func(t *testing.T) {
			peers := Peers{
				Alive:       func(raft.NodeID) bool { return true },
				DialOptions: func() []grpc.DialOption { return []grpc.DialOption{grpc.WithContextDialer(dial)} },
			}
			m := &shardmap.Map{Nodes: []shardmap.Node{{ID: 2, Name: "n2", Addr: "n2:7400"}}}
			if warning, hasReachedAll := (TLS{}).findMismatch(t.Context(), peers, m); warning != "" || hasReachedAll {
				t.Errorf("a %s node gives the warning %q, and counts as reached: %t", name, warning, hasReachedAll)
			}
		})
	}
}
