package relay

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/network/reach"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// briefCaller asks for a tunnel, and then hangs up.
type briefCaller struct {
	grpc.ServerStream
	ctx      context.Context
	target   *flotillav1.NodeIdentity
	hasAsked bool
}

func (c *briefCaller) Context() context.Context           { return c.ctx }
func (c *briefCaller) Send(*flotillav1.TunnelPiece) error { return nil }

func (c *briefCaller) Recv() (*flotillav1.TunnelPiece, error) {
	if c.hasAsked {
		return nil, io.EOF
	}
	c.hasAsked = true
	return &flotillav1.TunnelPiece{To: c.target}, nil
}

func TestTunnelsLeadOnlyToMembersAndWithinLimits(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		w.shardMap.Nodes[2].State = shardmap.NodeRemoved
		owner := admit.NewCounted(admit.BytesMin, func() int { return 0 }, slog.New(slog.DiscardHandler)).Connect(admit.GRPC, "client", func() {})
		defer owner.Close()
		hasSocket := true
		tunnels := &Tunnels{Relay: w.nodes[0].Relay, TakeSocket: func() (func(), bool) { return func() {}, hasSocket }}
		expect := func(what string, to *flotillav1.NodeIdentity, want codes.Code) {
			t.Helper()
			if err := tunnels.Open(&briefCaller{ctx: admit.WithOwner(t.Context(), owner), target: to}); status.Code(err) != want {
				t.Errorf("%s: got %v, want %v", what, err, want)
			}
		}
		peer := &flotillav1.NodeIdentity{ClusterId: "c", Node: 2}
		expect("a member", peer, codes.OK)
		for what, to := range map[string]*flotillav1.NodeIdentity{
			"no node":         nil,
			"the node itself": {ClusterId: "c", Node: 1},
			"a removed node":  {ClusterId: "c", Node: 3},
			"an unknown node": {ClusterId: "c", Node: 4},
			"another cluster": {ClusterId: "d", Node: 2},
		} {
			expect(what, to, codes.FailedPrecondition)
		}
		w.shardMap.Nodes[1].Addr = "no port"
		expect("a member that cannot be dialed", peer, reach.UnreachableCode)
		hasSocket = false
		expect("without a socket", peer, codes.Unavailable)
		hasSocket = true
		for owner.Reserve(tunnelBytes) == nil {
		}
		expect("without memory", peer, codes.Unavailable)

		stalled, _ := net.Pipe()
		if _, err := (reservingWriter{stalled, owner, 1 << 20}).Write([]byte("data")); !errors.Is(err, admit.ErrBusy) {
			t.Errorf("a stalled tunnel without memory: got %v, want ErrBusy", err)
		}
	})
}
