//go:build process && long

package process

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestTransactionsAfterGroupRecover recovers groups that were lost in the middle of transactions. Those transactions
// may be partially applied, but all their keys must become usable again, and new transactions must succeed.
func TestTransactionsAfterGroupRecover(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 16, Groups: 4})
	s := waitReplicasBalanced(t, c)
	keys, store, rdb := keyPerGroup(c), c.Client(), c.Redis(0)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	for range 4 {
		running.Go(func() {
			for ctx.Err() == nil {
				_ = addToAll(ctx, store, keys) // fails while groups are lost
			}
		})
	}
	waitCounter(t, rdb, keys[0], 50)
	_, lostGroups := loseAMajority(t, c, s)
	for _, id := range lostGroups {
		// Retry until the killed nodes are marked down.
		wait.NoError(t, commandCheck(c, "--server", c.GRPC(0), "group", "recover", fmt.Sprint(id), "--accept-loss"))
	}
	wait.NoError(t, func() error { return addToAll(t.Context(), store, keys) })
	stop()
	running.Wait()
	requireUnlocked(t, rdb, keys, "the groups were recovered")
}
