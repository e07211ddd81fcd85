package virtual

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestMultiGetReadsOneMoment reads counters that transactions raise together. The groups' leaders are unequally far from
// the reader, so reads of their own meet different moments.
func TestMultiGetReadsOneMoment(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(2, cluster.Shape{Shards: shards, Groups: 2, Replicas: 1})
		c.WaitForPreferredLeaders = false
		keys, writer, reader := keyOfEachGroup(c), c.Client(), clientAt(t, c, benchIP, client.Options{})
		c.Net.SetDelay(benchIP, c.Nodes[c.LeaderOf(keys[1])].Host, 20*time.Millisecond)
		ctx, stop := context.WithCancel(t.Context())
		var writing sync.WaitGroup
		writing.Go(func() {
			for ctx.Err() == nil {
				_, err := writer.Txn().Then(client.IncrOp(keys[0], 1), client.IncrOp(keys[1], 1)).Commit(t.Context())
				mustSucceed(t, err)
				time.Sleep(5 * time.Millisecond)
			}
		})
		countTorn := func(options ...client.ReadOption) (n int) {
			for range 20 {
				results, err := reader.MultiGet(t.Context(), keys, options...)
				mustSucceed(t, err)
				if string(results[0].Item.Value) != string(results[1].Item.Value) {
					n++
				}
			}
			return n
		}
		if torn := countTorn(client.NoSnapshot()); torn == 0 {
			t.Error("no read with NoSnapshot has seen a part of a transaction, so the test shows nothing")
		}
		if torn := countTorn() + countTorn(client.Follower()); torn > 0 {
			t.Errorf("%d reads have seen a part of a transaction", torn)
		}
		stop()
		writing.Wait()

		c.Kill(c.LeaderOf(keys[1]))
		if results, err := reader.MultiGet(t.Context(), keys); err == nil || results[0].Err == nil {
			t.Errorf("without a group, got %+v and %v; want an error for all keys", results, err)
		}
		if results, err := reader.MultiGet(t.Context(), keys, client.NoSnapshot()); err == nil || results[0].Err != nil || results[1].Err == nil {
			t.Errorf("without a group, NoSnapshot gives %+v and %v; want an error for only the second key", results, err)
		}
	})
}
