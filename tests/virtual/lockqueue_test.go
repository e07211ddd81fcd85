package virtual

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

func onOneNode(t *testing.T, test func(*testing.T, *nodetest.Cluster)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 1, Replicas: 1})
		test(t, c)
	})
}

// TestWaitersMoveFewBytes counts the bytes sent in both directions while 200 callers queue for a lock and each
// acquires it once.
func TestWaitersMoveFewBytes(t *testing.T) {
	const waiters, bytesEach, ip = 200, 4 << 10, "10.2.0.1"
	onOneNode(t, func(t *testing.T, c *nodetest.Cluster) {
		kv := clientAt(t, c, ip, client.Options{})
		var callers sync.WaitGroup
		for range waiters {
			callers.Go(func() {
				lock, err := kv.Lock(t.Context(), "job", client.LockValue(make([]byte, 200)))
				if err == nil {
					err = lock.Unlock(t.Context())
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
		movedBytes := c.Net.SentBytes(ip, c.Nodes[0].Host) + c.Net.SentBytes(c.Nodes[0].Host, ip)
		t.Logf("%d waiters have moved %d bytes", waiters, movedBytes)
		if movedBytes > waiters*bytesEach {
			t.Errorf("the waiters have moved %d bytes, want at most %d", movedBytes, waiters*bytesEach)
		}
	})
}

// TestOnlyCallersThatAcquiredALockAreReportedAsHolders checks that Holder and WatchHolder do not report callers that
// reach the front of the queue but never acquire the lock: a TryLock, and a waiter that has died. A lock that passes to
// the next waiter must not be reported as free in between.
func TestOnlyCallersThatAcquiredALockAreReportedAsHolders(t *testing.T) {
	onOneNode(t, func(t *testing.T, c *nodetest.Cluster) {
		kv, otherClient, ctx := c.Client(), clientAt(t, c, "10.2.0.1", client.Options{}), t.Context()
		hold := func(value string, d time.Duration) {
			lock, err := kv.Lock(ctx, "job", client.LockValue([]byte(value)))
			mustSucceed(t, err)
			time.AfterFunc(d, func() { _ = lock.Unlock(ctx) })
		}
		_, err := otherClient.Put(ctx, "connected", nil)
		mustSucceed(t, err)
		c.Net.SetDelay(c.Nodes[0].Host, "10.2.0.1", callInterval)
		hold("a", callInterval)
		watchCtx, stop := context.WithCancel(ctx)
		defer stop()
		var reportedHolders []string
		var running sync.WaitGroup
		running.Go(func() {
			for h, err := range kv.WatchHolder(watchCtx, "job") {
				if err == nil {
					reportedHolders = append(reportedHolders, string(h.Value))
				}
			}
		})

		hold("b", callInterval*3/2) // released while the response to TryLock's scan is in flight
		if _, err := otherClient.TryLock(ctx, "job", client.LockValue([]byte("refused"))); !errors.Is(err, client.ErrLocked) {
			t.Errorf("TryLock of a held lock returned %v, want ErrLocked", err)
		}

		hold("c", 2*callInterval)
		running.Go(func() { _, _ = otherClient.Lock(ctx, "job", client.LockValue([]byte("dead"))) })
		time.Sleep(callInterval * 3 / 2)
		otherClient.Close()
		time.Sleep(callInterval)
		if h, err := kv.Holder(ctx, "job"); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("the holder is %q (error %v), want ErrNotFound", h.Value, err)
		}
		if _, err := kv.TryLock(ctx, "job"); !errors.Is(err, client.ErrLocked) {
			t.Errorf("TryLock behind a dead waiter returned %v, want ErrLocked", err)
		}
		stop()
		running.Wait()
		if want := []string{"a", "b", "", "c", ""}; !slices.Equal(reportedHolders, want) {
			t.Errorf("WatchHolder has named %q, want %q", reportedHolders, want)
		}
	})
}

// TestAClearEndsALock checks that a holder notices a clear of its key, even if it has no watch. The waiter must queue
// again.
func TestAClearEndsALock(t *testing.T) {
	onOneNode(t, func(t *testing.T, c *nodetest.Cluster) {
		for pollInterval, kv := range map[time.Duration]*client.Client{
			0:               c.Client(),
			time.Second / 2: clientAt(t, c, "10.2.0.1", client.Options{}, refuseWatches()),
		} {
			lock, err := kv.Lock(t.Context(), "config/db", client.LockTTL(time.Hour))
			mustSucceed(t, err)
			waiterErr := make(chan error, 1)
			go func() {
				lock, err := kv.Lock(t.Context(), "config/db")
				if err == nil {
					err = lock.Unlock(t.Context())
				}
				waiterErr <- err
			}()
			time.Sleep(time.Second)
			_, err = kv.Clear(t.Context(), client.Prefix("config/"))
			mustSucceed(t, err)
			if limit := pollInterval + 20*time.Millisecond; !endsWithin(lock, limit) {
				t.Errorf("the holder has not noticed the clear within %v", limit)
			}
			mustSucceed(t, <-waiterErr)
		}
	})
}

// TestALateRenewalDoesNotDisplaceTheLockHolder delivers a waiter's renewal after that waiter has acquired the lock. It
// must remain the holder. The lock is in database 1, whose keys are longer at the node than at the client.
func TestALateRenewalDoesNotDisplaceTheLockHolder(t *testing.T) {
	onOneNode(t, func(t *testing.T, c *nodetest.Cluster) {
		var last, renewal atomic.Pointer[flotillav1.Request]
		recordPuts := onRequest(func(q *flotillav1.Request) {
			if len(q.Ops) > 0 && q.Ops[0].GetPut() != nil {
				last.Store(proto.CloneOf(q))
			}
		})
		kv, ctx := c.Client().Database(1), t.Context()
		first, err := kv.Lock(ctx, "job")
		mustSucceed(t, err)
		time.AfterFunc(3*time.Second, func() {
			renewal.Store(last.Load())
			_ = first.Unlock(ctx)
		})
		second, err := clientAt(t, c, "10.2.0.1", client.Options{}, recordPuts).Database(1).Lock(ctx, "job")
		mustSucceed(t, err)
		lateRenewal := renewal.Load()
		lateRenewal.Session = nil
		if r, err := flotillav1.NewKVClient(c.Conn(0)).Do(ctx, lateRenewal); err != nil || r.Code != flotillav1.Code_OK {
			t.Fatalf("the late renewal got %v (error %v), want OK", r, err)
		}
		if h, err := kv.Holder(ctx, "job"); h.Token != second.Token() {
			t.Errorf("the holder's token is %d (error %v), want %d", h.Token, err, second.Token())
		}
	})
}
