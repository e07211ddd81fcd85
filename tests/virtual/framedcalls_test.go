package virtual

import (
	"fmt"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestCallsInFramesLeaveNothingToEachOther checks that concurrent calls, which the client combines into one request (a
// frame), reuse memory without leaking options or results to each other.
func TestCallsInFramesLeaveNothingToEachOther(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 8, Groups: 1})
		kv := c.Client()
		var callers sync.WaitGroup
		for caller := range 32 {
			callers.Go(func() {
				var items []client.Item
				for i := range 10 {
					key := fmt.Sprint(caller, "/", i)
					_, firstErr := kv.Put(t.Context(), key, nil, client.IfAbsent())
					_, secondErr := kv.Put(t.Context(), key, []byte(key))
					item, err := kv.Get(t.Context(), key)
					items = append(items, item)
					if firstErr != nil || secondErr != nil || err != nil {
						t.Errorf("key %s: the two puts returned %v and %v, and the get %v; want no errors", key, firstErr, secondErr, err)
					}
				}
				for _, item := range items {
					if string(item.Value) != item.Key {
						t.Errorf("key %s has the value %q, want its own name", item.Key, item.Value)
					}
				}
			})
		}
		callers.Wait()
	})
}
