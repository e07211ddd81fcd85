//go:build long

package node

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// A distant learner always lags by one round trip of entries, which is more than a voter
// may lag. It must be promoted anyway.
func TestLongADistantLearnerOfABusyGroupBecomesAVoter(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.createClusterAs(1, cluster.Shape{Groups: 1})
		kv := cl.Client()
		cl.add()
		cl.Settle()
		cl.Net.SetDelay(cl.Nodes[0].Host, cl.Nodes[1].Host, 100*time.Millisecond)
		cl.Net.SetDelay(cl.Nodes[1].Host, cl.Nodes[0].Host, 100*time.Millisecond)
		ctx, stop := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		defer writers.Wait()
		defer stop()
		writers.Go(func() {
			for tick.Sleep(ctx, 2*time.Millisecond) == nil {
				// The result is ignored, because the write only has to add a log entry.
				writers.Go(func() { _, _ = kv.Put(ctx, "key", nil) })
			}
		})
		cl.drain(0)
		target := cl.ID(1)
		wait.Within(t, 20*time.Second, func() error {
			time.Sleep(time.Second)
			if members := cl.Map().Groups[1].Members; len(members) != 1 || members[0].NodeId != target {
				return fmt.Errorf("the group has the members %v", members)
			}
			return nil
		})
	})
}
