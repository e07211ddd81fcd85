package shardkv

import (
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestWatchesReserveMemory(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		owner := b.connect()
		b.watchFor(b.connect(), watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0)).expect("0 BEGIN @0")
		for owner.Reserve(watchBytes) == nil {
		}
		b.watchFor(owner, watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0)).expect("BUSY 0")
		owner.Close()
		b.heap.Store(memoryLimit)
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0)).expect("0 BEGIN @0") // Nodes are exempt.
	})
}

func TestLargeEventsWaitForMemory(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		changesWatch := b.watchFor(b.connect(), watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0))
		changesWatch.expect("0 BEGIN @0")
		freeMemory := b.fillMemory()
		b.commit(plainWrite(0, putOp("a", "v")), plainWrite(0, putOp("k", largeValue)))
		changesWatch.expect("0 CHANGES @1 PUT a=v@1")
		stateWatch := b.watchFor(b.connect(), watchRequest(flotillav1.WatchFrom_STATE, 0 /* version */, 0))
		for _, w := range []*watchStream{changesWatch, stateWatch, changesWatch, stateWatch} {
			if p := <-w.responses; p.Code != flotillav1.Code_OK || len(p.Parts) > 0 {
				t.Fatalf("got %v, want a keepalive", w.format(p))
			}
		}
		freeMemory()
		largeEvent := fmt.Sprintf("PUT k=%d bytes@2", len(largeValue))
		changesWatch.expect("0 CHANGES @2 " + largeEvent)
		stateWatch.expect("0 BEGIN @2", "0 STATE @2 PUT a=v@1 "+largeEvent, "0 STATE_END @2")
	})
}

func TestACommitWakesTheWatchesThatItConcerns(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		q := watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0)
		q.Prefix = []byte("config/")
		w := b.watch(q)
		w.expect("0 BEGIN @0")
		startedAt := time.Now()
		// These writes exceed the capacity of the history.
		for range 40 {
			b.commit(plainWrite(0, putOp("other", largeValue[:30_000])))
			time.Sleep(time.Millisecond)
		}
		for version := 41; version <= 42; version++ {
			b.commit(plainWrite(0, putOp("config/a", "v")))
			w.expect(fmt.Sprintf("0 CHANGES @%d PUT config/a=v@%[1]d", version))
		}
		if time.Since(startedAt) >= watchHeartbeatInterval {
			t.Error("an event has waited for the next heartbeat")
		}
	})
}

func TestAWatchOfManyShardsBeginsWithAllKeys(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		shards := make([]shardmap.ShardID, 512)
		for i := range shards {
			shards[i] = shardmap.ShardID(i)
		}
		b := newTestServer(t, testGroup, nil, func(o *Options) { o.Shards = func() int { return len(shards) } })
		defer b.server.Close()
		b.assignShards(shards...)
		var want, got []string
		for _, id := range shards {
			version, keys := 0, ""
			if id%7 == 0 {
				b.commit(plainWrite(id, putOp("a", "v")), plainWrite(id, putOp("z", "v")))
				version = 2
			}
			if id%5 == 1 {
				key := "config/"
				for n := 0; shardmap.Shard([]byte(key), len(shards)) != id; n++ {
					key = fmt.Sprint("config/", n)
				}
				b.commit(plainWrite(id, putOp(key, "v")))
				version++
				keys = fmt.Sprintf(" PUT %s=v@%d", key, version)
			}
			want = append(want, fmt.Sprintf("%d BEGIN @%d", id, version), fmt.Sprintf("%d STATE_END @%d%s", id, version, keys))
		}
		q := watchRequest(flotillav1.WatchFrom_STATE, 0, shards...)
		q.Prefix = []byte("config/")
		for w := b.watch(q); len(got) < len(want); {
			got = append(got, w.next()...)
		}
		slices.Sort(want)
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
