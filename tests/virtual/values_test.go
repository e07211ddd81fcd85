package virtual

import (
	"fmt"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestCallsInFramesLeaveNothingToEachOther checks that calls in frames reuse memory without leaking options or results
// to each other.
func TestCallsInFramesLeaveNothingToEachOther(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Found(3, cluster.Shape{Shards: 8, Groups: 1})
		kv := c.Client()
		var callers sync.WaitGroup
		for caller := range 32 {
			callers.Go(func() {
				var kept []client.Item
				for i := range 10 {
					key := fmt.Sprint(caller, "/", i)
					_, first := kv.Put(t.Context(), key, nil, client.IfAbsent())
					_, second := kv.Put(t.Context(), key, []byte(key))
					item, err := kv.Get(t.Context(), key)
					kept = append(kept, item)
					if first != nil || second != nil || err != nil {
						t.Errorf("key %s: %v, %v, %v", key, first, second, err)
					}
				}
				for _, item := range kept {
					if string(item.Value) != item.Key {
						t.Errorf("key %s has %q", item.Key, item.Value)
					}
				}
			})
		}
		callers.Wait()
	})
}
