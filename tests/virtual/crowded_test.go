package virtual

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// refusedWatch responds like a node that has reached its limit of watches.
type refusedWatch struct{ grpc.ClientStream }

func (refusedWatch) RecvMsg(m any) error {
	m.(*flotillav1.WatchResponse).Code = flotillav1.Code_BUSY
	return nil
}

func refuseWatches() grpc.DialOption {
	return grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, d, cc, method, options...)
		if method == flotillav1.KV_Watch_FullMethodName {
			s = refusedWatch{s}
		}
		return s, err
	})
}

func TestLocksAndBlockingCommandsNeedNoWatch(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 1, Replicas: 1})
		otherClient, kv := c.Client(), clientAt(t, c, "10.9.0.1", client.Options{}, refuseWatches())
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()

		firstLock, err := otherClient.Lock(ctx, "job")
		mustSucceed(t, err)
		time.AfterFunc(2*time.Second, func() { _ = firstLock.Unlock(ctx) })
		_, err = kv.Lock(ctx, "job")
		mustSucceed(t, err)
		if firstLock.Err() == nil {
			t.Error("the lock has two holders")
		}

		for _, timeout := range []string{"0", "2.05"} {
			time.AfterFunc(2*time.Second, func() { _, _ = otherClient.Do(ctx, "RPUSH", "jobs", "a") })
			if r, err := kv.Do(ctx, "BLPOP", "jobs", timeout); err != nil || r.IsNull() {
				t.Errorf("BLPOP with the timeout %s returned %v (error %v), want the pushed value", timeout, r, err)
			}
		}
	})
}

func TestASlowLinkCarriesEachValueOnce(t *testing.T) {
	t.Parallel()
	const callers, valueBytes, ip = 32, 500_000, "10.9.0.1"
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		kv := clientAt(t, c, ip, client.Options{})
		checkTraffic := func(from, to string, call func(key string) error) {
			t.Helper()
			c.Net.SetRateLimit(from, to, 5*valueBytes)
			var calls sync.WaitGroup
			for i := range callers {
				calls.Go(func() {
					if err := call(fmt.Sprint("key", i)); err != nil {
						t.Error(err)
					}
				})
			}
			calls.Wait()
			if sent := c.Net.SentBytes(from, to); sent > callers*valueBytes*11/10 {
				t.Errorf("%s sent %d bytes for values of %d bytes, want at most 10 %% more", from, sent, callers*valueBytes)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		checkTraffic(ip, c.Nodes[0].Host, func(key string) error {
			_, err := kv.Put(ctx, key, make([]byte, valueBytes))
			return err
		})
		checkTraffic(c.Nodes[0].Host, ip, func(key string) error {
			_, err := kv.Get(ctx, key)
			return err
		})
	})
}
