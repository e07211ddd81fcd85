package node

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// leaseTTL is the TTL of locks, owners, workers and etcd leases.
const leaseTTL = 2 * time.Second

func mustBeNil(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fillDisks returns when the cluster refuses new data.
func (cl *world) fillDisks(disks []*adjustableDisk) {
	for _, d := range disks {
		d.free.Store(belowReserve)
	}
	time.Sleep(3 * time.Second)
	if _, err := cl.Client().Put(cl.t.Context(), "key", nil); !errors.Is(err, client.ErrNoSpace) {
		cl.t.Fatalf("a put returned %v, want ErrNoSpace", err)
	}
}

// queueFor joins the queue of a lock. The channel gets the lock, or nil after an error.
func queueFor(t *testing.T, kv *client.Client, name string, ttl time.Duration) <-chan *client.Lock {
	acquired := make(chan *client.Lock, 1)
	go func() {
		l, _ := kv.Lock(t.Context(), name, client.LockTTL(ttl))
		acquired <- l
	}()
	time.Sleep(500 * time.Millisecond)
	return acquired
}

// joinSet adds a worker to a set with two partitions.
func joinSet(t *testing.T, kv *client.Client, name string, log slog.Handler) *partition.Worker[any] {
	options := partition.Options{Set: "set", Partitions: 2, Name: name, TTL: leaseTTL, Logger: slog.New(log)}
	w := succeed(partition.Join(t.Context(), kv, options, func(*partition.Partition) (any, error) { return nil, nil }))(t)
	t.Cleanup(func() { w.Leave() })
	return w
}

// servedPartitions counts the partitions for which a worker handles requests.
func servedPartitions(t *testing.T, w *partition.Worker[any]) int {
	served := make(map[int]bool)
	for i := range 16 {
		w.Do(t.Context(), fmt.Sprint(i), func(p *partition.Partition, _ any) error {
			served[p.ID()] = true
			return nil
		})
	}
	return len(served)
}

func TestLocksLastAndPassOnWithFullDisks(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		disks, ctx := cl.startOnAdjustableDisks(), t.Context()
		kv := cl.Client().Database(1)
		holder := succeed(kv.Lock(ctx, "job", client.LockTTL(leaseTTL)))(t)
		// The first waiter's first renewal, which stores its token, comes after the disks have filled up.
		waiters := []<-chan *client.Lock{queueFor(t, kv, "job", 20*time.Second), queueFor(t, kv, "job", leaseTTL)}
		cl.fillDisks(disks)
		time.Sleep(21 * time.Second)
		if _, err := kv.Lock(ctx, "new"); !errors.Is(err, client.ErrNoSpace) {
			t.Errorf("a new lock returned %v, want ErrNoSpace", err)
		}
		for i, waiter := range waiters {
			mustBeNil(t, holder.Unlock(ctx))
			wait.For(t, "the next waiter's call returns", func() bool { return len(waiter) > 0 })
			if holder = <-waiter; holder == nil || succeed(kv.Holder(ctx, "job"))(t).Token != holder.Token() {
				t.Fatalf("waiter %d has not become the holder", i)
			}
		}
	})
}

// noSpaceLines counts the lines of a log that mention full disks.
type noSpaceLines struct{ atomic.Int64 }

func (n *noSpaceLines) Write(line []byte) (int, error) {
	n.Add(int64(strings.Count(string(line), "no space")))
	return len(line), nil
}

func TestWorkersKeepTheirPartitionsWithFullDisks(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		disks, warnings := cl.startOnAdjustableDisks(), new(noSpaceLines)
		survivor, dying := joinSet(t, cl.Client(), "a", slog.NewTextHandler(warnings, nil)), cl.Client()
		joinSet(t, dying, "b", slog.DiscardHandler)
		time.Sleep(time.Second)
		cl.fillDisks(disks)
		dying.Close()
		time.Sleep(3 * leaseTTL)
		if n := servedPartitions(t, survivor); n != 1 {
			t.Errorf("the worker serves %d partitions, want its own", n)
		}
		if n := warnings.Load(); n != 1 {
			t.Errorf("the worker has warned %d times that it cannot take over, want once", n)
		}
		for _, d := range disks {
			d.free.Store(plentyOfSpace)
		}
		wait.For(t, "the worker has taken over", func() bool { return servedPartitions(t, survivor) == 2 })
	})
}

func TestALapsedLockNamesTheErrorOfItsRenewal(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		redis, ctx := cl.createCluster(1)[0].redis(), t.Context()
		kv := cl.Client()
		lock := succeed(kv.Lock(ctx, "job", client.LockTTL(leaseTTL)))(t)
		mustBeNil(t, redis.Do(ctx, "ACL", "SETUSER", "default", "-set").Err())
		time.Sleep(2 * leaseTTL)
		if err := lock.Err(); !errors.Is(err, client.ErrNotHeld) || !strings.Contains(err.Error(), "may not run set") {
			t.Errorf("the lock has ended with %q, want ErrNotHeld and the missing right", err)
		}
	})
}
