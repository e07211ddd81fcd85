package node

import (
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/raft"
)

// hangingLog is a fault injector that makes the syncs of a node's Raft log hang.
type hangingLog struct {
	// until is when the syncs continue, in Unix nanoseconds.
	until atomic.Int64
	// syncTime is the time.Duration that each sync takes at least.
	syncTime atomic.Int64
}

func (*hangingLog) String() string { return "hanging log" }

func (l *hangingLog) MaybeError(op errorfs.Op) error {
	if op.Kind == errorfs.OpFileSyncData && filepath.Base(filepath.Dir(op.Path)) == "segments" {
		time.Sleep(max(time.Until(time.Unix(0, l.until.Load())), time.Duration(l.syncTime.Load())))
	}
	return nil
}

// TestRequestsDoNotWaitForAHangingDisk checks that the requests which a leader has accepted are answered within a second
// if its disk hangs, and take effect once. A transaction that publishes waits instead, so its client's messages stay in order.
func TestRequestsDoNotWaitForAHangingDisk(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		var logs [3]hangingLog
		cl.adjust = func(i int, o *Options) { o.fs = errorfs.Wrap(vfs.Default, &logs[i]) }
		nodes := cl.createClusterAs(3, cluster.Shape{Shards: 2, Groups: 1})
		time.Sleep(10 * time.Second) // A leader keeps its group for the first seconds, even with a slow disk.
		_, group := cl.Locate("key")
		var slow, other testNode
		for _, n := range nodes {
			if leader, _, _ := n.host.Load().Leader(raft.GroupID(group)); leader.Node == n.id() {
				slow = n
			} else {
				other = n
			}
		}
		ctx, kv := t.Context(), other.client()
		succeed(kv.Put(ctx, "key", nil))(t)
		subscription := other.redis().Subscribe(ctx, "news")
		defer subscription.Close()
		succeed(subscription.Receive(ctx))(t)

		logs[slow.index].until.Store(time.Now().Add(4 * time.Second).UnixNano())
		var requests sync.WaitGroup
		send := func(name string, request func() error) {
			requests.Go(func() {
				began := time.Now()
				if err := request(); err != nil || time.Since(began) > time.Second {
					t.Errorf("%s returned %v after %v, want success within a second", name, err, time.Since(began))
				}
			})
			time.Sleep(20 * time.Millisecond)
		}
		requests.Go(func() {
			publisher := other.redis()
			multi := publisher.TxPipeline()
			multi.Incr(ctx, "{a}counter")
			multi.Publish(ctx, "news", "first")
			if _, err := multi.Exec(ctx); err != nil {
				t.Errorf("the transaction that publishes returned %v", err)
			}
			publisher.Publish(ctx, "news", "second")
		})
		time.Sleep(20 * time.Millisecond)
		send("MULTI", func() error {
			multi := other.redis().TxPipeline()
			multi.Incr(ctx, "{a}counter")
			multi.Get(ctx, "{a}counter")
			_, err := multi.Exec(ctx)
			return err
		})
		send("INCR", func() error { return other.redis().Incr(ctx, "{a}counter").Err() })
		send("Put", func() error { _, err := kv.Put(ctx, "key", []byte("new")); return err })
		send("GET", func() error { return other.redis().Get(ctx, "key").Err() })
		requests.Wait()
		if leader, _, _ := other.host.Load().Leader(raft.GroupID(group)); leader.Node == slow.id() {
			t.Fatal("the node with the hanging disk still leads")
		}

		if got := succeed(other.redis().Get(ctx, "{a}counter").Result())(t); got != "3" {
			t.Errorf("the counter is %s after three increments", got)
		}
		message, err := subscription.ReceiveTimeout(ctx, 10*time.Second)
		if m, ok := message.(*redis.Message); !ok || m.Payload != "first" {
			t.Errorf("the subscriber got %v, %v; want the transaction's message first", message, err)
		}
	})
}
