//go:build process && long

package process

import (
	"slices"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestSystemEtcd3gw has OpenStack's client hold a lock and watch large values, while the etcd moves and its leader is
// killed. A real etcd cannot serve as a reference: it follows a large event with a chunk that holds only a newline, on
// which Debian's etcd3gw 2.0 ends its watch.
func TestSystemEtcd3gw(t *testing.T) {
	gateway := python("etcd3gw", "libraries/etcd_gateway.py", "python3-etcd3gw", "etcd3gw")
	gateway.skipIfMissing(t)
	runIsolated(t, func(t *testing.T) {
		c := bootstrapWithEtcd(t, cluster.Shape{Shards: 16})
		p := processes.Launch(t, gateway.program[0], gateway.name, slices.Concat(gateway.program[1:], endpoints(c))...)

		p.WaitLine("paused: move", wait.Deadline)
		c.MoveShardOf(defaultEtcdKey)
		p.Signal(syscall.SIGUSR1)

		p.WaitLine("paused: kill", wait.Deadline)
		_, group := c.Locate(defaultEtcdKey)
		processes.TransferLeader(c, group, 0)
		c.Kill(0)
		// etcd3gw retries nothing, so it must not go on before there is a new leader.
		wait.NoError(t, func() error {
			_, err := defaultEtcdRevision(c.Etcd(1))
			return err
		})
		p.Signal(syscall.SIGUSR1)

		if code := p.WaitExit(wait.Deadline); code != 0 {
			t.Fatalf("etcd3gw: exit %d:\n%s", code, p.Tail(20))
		}
	})
}
