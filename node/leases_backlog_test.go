package node

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLeasesEndWhileManyKeysExpire lets a program die just as its group begins to remove many keys. Slow links make that
// removal last for several TTLs.
func TestLeasesEndWhileManyKeysExpire(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const lagMetric = "flotilla_expiry_lag_seconds"
		cl.openEtcd(nil)
		nodes := cl.createClusterAs(3, cluster.Shape{Shards: 1, Groups: 1})
		ctx, kv, dying := t.Context(), cl.Client(), cl.Client()
		succeed(dying.Lock(ctx, "job", client.LockTTL(leaseTTL)))(t)
		waiter := queueFor(t, kv, "job", leaseTTL)
		mustBeNil(t, succeed(dying.NewOwner(ctx, client.OwnerTTL(leaseTTL)))(t).Put(ctx, "owned", nil))
		worker := joinSet(t, kv, "a", slog.DiscardHandler)
		joinSet(t, dying, "b", slog.DiscardHandler)
		etcd := newEtcd(t, nodes[0], "default", store.Settings{})

		expiry := time.Now().Add(10 * time.Second)
		puts := make([]client.Op, 12_000)
		for i := range puts {
			puts[i] = client.PutOp(fmt.Sprint("cache/", i), nil, client.ExpireAt(expiry))
		}
		succeed(kv.Batch(ctx, puts...))(t)
		cl.SetDelay(30 * time.Millisecond)
		time.Sleep(time.Until(expiry))
		dying.Close()
		lease := succeed(etcd.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(leaseTTL.Seconds())}))(t)
		succeed(etcd.Put(ctx, &pb.PutRequest{Key: []byte("leased"), Value: []byte("v"), Lease: lease.ID}))(t)

		time.Sleep(leaseTTL + time.Second)
		if len(waiter) == 0 || <-waiter == nil {
			t.Error("the lock has not passed on")
		}
		if _, err := kv.Get(ctx, "owned"); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("a read of the owned key returned %v, want ErrNotFound", err)
		}
		if etcd.value("leased") != "" {
			t.Error("the key of the etcd lease is still there")
		}
		if servedPartitions(t, worker) != 2 {
			t.Error("the dead worker's partition has not moved")
		}
		if lag, want := cl.Metric(0, lagMetric), time.Since(expiry).Seconds(); lag < want-1 || lag > want+1 {
			t.Errorf("%s is %v, want about %v", lagMetric, lag, want)
		}
		time.Sleep(10 * time.Second)
		wait.For(t, "the lag is 0", func() bool { return cl.Metric(0, lagMetric) == 0 })
	})
}
