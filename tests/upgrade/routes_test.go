//go:build process && long

package upgrade

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestRoutesThroughAnUpgrade follows a shard with a client that sends no requests, while only old nodes, some, and
// none run.
func TestRoutesThroughAnUpgrade(t *testing.T) {
	release := releases.Latest()
	old := releasedBuild(t, release)
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 4, Groups: 2})
	kv := c.Client()
	first, err := kv.Locate(t.Context(), "key")
	if err != nil {
		t.Fatal(err)
	}
	var followed atomic.Pointer[client.Route]
	followed.Store(new(client.Route))
	var loop sync.WaitGroup
	t.Cleanup(loop.Wait)
	loop.Go(func() {
		for changes := range kv.Routes(t.Context()) {
			for _, r := range changes {
				if r.Shard == first.Shard {
					followed.Store(&r)
				}
			}
		}
	})
	wantRealRoute := func() {
		t.Helper()
		wait.NoError(t, func() error {
			_, group := c.Locate("key")
			if got, want := followed.Load(), c.GRPC(c.Leader(group)); uint64(got.Group) != group || got.Leader.Addr != want {
				return fmt.Errorf("the route is %+v, want group %d at %s", got, group, want)
			}
			return nil
		})
	}
	wantRealRoute()
	c.MoveShardOf("key")
	wantRealRoute()
	leader := c.LeaderOf("key")
	for i := range c.Nodes {
		victim := (leader + i) % len(c.Nodes)
		c.Kill(victim)
		wantRealRoute()
		c.start(victim, currentBuild(t))
		c.WaitReady(victim)
		wantRealRoute()
	}
}
