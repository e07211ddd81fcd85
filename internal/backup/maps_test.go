package backup

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// countedMaps takes a second to return each map, and numbers the maps.
type countedMaps struct {
	Cluster
	requests atomic.Uint64
}

func (c *countedMaps) Map(ctx context.Context) (*shardmap.Map, error) {
	m := &shardmap.Map{Revision: c.requests.Add(1)}
	return m, tick.Sleep(ctx, time.Second)
}

// TestCallersShareRequestsForTheMap checks that callers share requests for the map, but never
// get a map that was requested before their call.
func TestCallersShareRequestsForTheMap(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cluster := new(countedMaps)
		shared := ShareMaps(t.Context(), cluster)
		var callers sync.WaitGroup
		for range 3 {
			for range 1000 {
				callers.Go(func() {
					requestsBefore := cluster.requests.Load()
					if m, err := shared.Map(t.Context()); err != nil || m.Revision <= requestsBefore {
						t.Errorf("map %v (%v) is not newer than %d", m, err, requestsBefore)
					}
				})
			}
			time.Sleep(500 * time.Millisecond)
		}
		callers.Wait()
		if n := cluster.requests.Load(); n > 4 {
			t.Errorf("the cluster was asked for its map %d times, want at most 4", n)
		}
	})
}
