package main

import (
	"context"
	"net"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/embedded"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestCommandsNeedOnlyOneForwardedPort checks that commands work if the operator reaches only one node, through a
// forwarded port. The nodes' advertised addresses lead to another cluster, which no command may read or change.
func TestCommandsNeedOnlyOneForwardedPort(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 3, Replicas: 1})
		other, dir := c.startAnother(), t.TempDir()
		c.forward = c.ForwardingDialer((c.LeaderOf("key")+1)%3, func(ctx context.Context, _ string) (net.Conn, error) {
			return other.dial(ctx, other.GRPC(0))
		})
		c.mustRun("put key mine", "status --check", "verify", "backup create "+dir, "del key", "backup restore "+dir)
		c.expect("get key", exitOK, "mine")
		c.expect("scan", exitOK, "key")
		c.mustRun("bench --keys 10 --clients 1 --duration 10ms", "freeze")
		other.mustRun("put key theirs")
		c.mustRun("freeze --undo")

		c.forward = c.ForwardingDialer(0, nodetest.DialSilent)
		c.mustRun("top --node n2", "user set default -set")
		c.expect("put key again", exitFailed, "NOPERM")
	})
}

func TestTheDefaultTimeoutAllowsForASlowLink(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put key " + strings.Repeat("v", 900_000))
		c.Net.SetRateLimit(c.Nodes[0].Host, embedded.ClientHost, 75_000)
		c.mustRun("get key")
		c.expect("get key --timeout 2s", exitFailed, "")
	})
}
