package virtual

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/lossy"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// clientAt returns a client on its own host.
func clientAt(t *testing.T, c *nodetest.Cluster, ip string, o client.Options, dialOptions ...grpc.DialOption) *client.Client {
	host := c.Net.Host(ip)
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return host.DialContext(ctx, "tcp", addr) }
	o.Servers, o.Timeout = c.Servers(), recoveryMax
	o.Dialer = &client.GRPCDialer{Options: append(dialOptions, grpc.WithContextDialer(dial))}
	kv, err := client.New(o)
	mustSucceed(t, err)
	t.Cleanup(func() { kv.Close(); host.Kill() })
	return kv
}

// onRequest calls observe with each request that a client is about to send.
func onRequest(observe func(*flotillav1.Request)) grpc.DialOption {
	return grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, d, cc, method, options...)
		return observedStream{s, observe}, err
	})
}

type observedStream struct {
	grpc.ClientStream
	observe func(*flotillav1.Request)
}

func (s observedStream) SendMsg(m any) error {
	batch, _ := m.(*flotillav1.BatchRequest)
	for _, q := range batch.GetRequests() {
		s.observe(q)
	}
	return s.ClientStream.SendMsg(m)
}

// countRequests counts the requests of a client whose first operation has the type Op.
func countRequests[Op any](count *atomic.Int64) grpc.DialOption {
	return onRequest(func(q *flotillav1.Request) {
		if len(q.Ops) == 0 {
			return
		}
		if _, ok := any(q.Ops[0].Op).(Op); ok {
			count.Add(1)
		}
	})
}

// cutOff drops all traffic between a host and the nodes.
func cutOff(c *nodetest.Cluster, ip string) {
	for _, n := range c.Nodes {
		c.Net.Cut(ip, n.Host)
		c.Net.Cut(n.Host, ip)
	}
}

// TestWaitersTakeTurns checks that waiters acquire a lock in arrival order, and that only the next one wakes. One
// waiter gives up.
func TestWaitersTakeTurns(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 2})
		const waiters, quitter = 6, 3
		// A waiter scans the queue whenever it wakes.
		var scans [waiters]atomic.Int64
		var locks [waiters]atomic.Pointer[client.Lock]
		currentLock, err := c.Client().Lock(t.Context(), "job", client.LockTTL(time.Second))
		mustSucceed(t, err)
		quitCtx, quit := context.WithCancel(t.Context())
		for i := range waiters {
			kv, ctx := clientAt(t, c, fmt.Sprint("10.2.0.", i+1), client.Options{}, countRequests[*flotillav1.Op_Scan](&scans[i])), t.Context()
			if i == quitter {
				ctx = quitCtx
			}
			go func() {
				lock, _ := kv.Lock(ctx, "job", client.LockTTL(time.Second))
				locks[i].Store(lock)
			}()
			time.Sleep(callInterval)
		}
		// wokenWaiters returns the waiters that have scanned the queue since its last call.
		wokenWaiters := func() (indexes []int) {
			time.Sleep(1500 * time.Millisecond) // longer than the TTL, so every waiter has to renew
			for i := range scans {
				if scans[i].Swap(0) > 0 {
					indexes = append(indexes, i)
				}
			}
			return indexes
		}
		wokenWaiters()
		quit()
		if awake := wokenWaiters(); !slices.Equal(awake, []int{quitter + 1}) || locks[quitter+1].Load() != nil {
			t.Errorf("after waiter %d has left, the waiters %v have woken, and the next one holds the lock %v; want only it to wake, without the lock", quitter, awake, locks[quitter+1].Load())
		}
		for _, next := range []int{0, 1, 2, 4, 5} {
			mustSucceed(t, currentLock.Unlock(t.Context()))
			if awake := wokenWaiters(); !slices.Equal(awake, []int{next}) {
				t.Errorf("%v have woken, want only %d", awake, next)
			}
			if currentLock = locks[next].Load(); currentLock == nil {
				t.Fatalf("waiter %d has not got the lock", next)
			}
		}
	})
}

// TestAPausedHolder advances all clocks past a lock's TTL without firing the holder's timers. That is what a suspended
// process sees when it resumes.
func TestAPausedHolder(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const ttl = 2 * time.Minute
		var pauseLength atomic.Int64
		clock := func() time.Time { return time.Now().Add(time.Duration(pauseLength.Load())) }
		c.Adjust = func(_ int, o *node.Options) { o.Clock = clock }
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2})
		holder := clientAt(t, c, "10.2.0.1", client.Options{Clock: clock})
		oldLock, err := holder.Lock(t.Context(), "job", client.LockTTL(ttl))
		mustSucceed(t, err)
		began, holderCtx := time.Now(), oldLock.Context()
		pauseLength.Store(int64(ttl + time.Second))
		newLock, err := clientAt(t, c, "10.2.0.2", client.Options{Clock: clock}).Lock(t.Context(), "job")
		mustSucceed(t, err)
		if took := time.Since(began); took >= ttl/4 {
			t.Fatalf("the holder's timers have fired after %v, so the test does not simulate a pause", took)
		}
		if holderCtx.Err() == nil || newLock.Err() != nil || newLock.Token() <= oldLock.Token() {
			t.Errorf("the new lock has token %d and error %v, and the old one token %d and error %v; want a higher token, and only the old lock ended", newLock.Token(), newLock.Err(), oldLock.Token(), oldLock.Err())
		}
		lateWrite, err := holder.Txn().If(oldLock.Held()).Then(client.PutOp("report", nil)).Commit(t.Context())
		if err != nil || lateWrite.Succeeded {
			t.Errorf("a write of the former holder returned %+v (error %v), want a failed condition", lateWrite, err)
		}
		if err := oldLock.Unlock(t.Context()); !errors.Is(err, client.ErrNotHeld) {
			t.Errorf("Unlock of the former holder returned %v, want ErrNotHeld", err)
		}
		mustSucceed(t, newLock.Unlock(t.Context()))
	})
}

// TestUnlockReportsALostLock checks that Unlock reports a lost lock, even if no renewal has noticed the loss. A lost
// response or a second Unlock must not be reported as a loss.
func TestUnlockReportsALostLock(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 1})
		var losesResponse atomic.Bool
		kv := clientAt(t, c, "10.2.0.1", client.Options{}, lossy.DialOption(func() bool { return losesResponse.Swap(false) }))
		for _, step := range []struct {
			name   string
			before func()
			want   error
		}{
			{"nothing", func() {}, nil},
			{"a lost answer", func() { losesResponse.Store(true) }, nil},
			{"a clear", func() { kv.Clear(t.Context(), client.Prefix("job")) }, client.ErrNotHeld},
		} {
			lock, err := kv.Lock(t.Context(), "job")
			mustSucceed(t, err)
			step.before()
			for call := range 2 {
				if err := lock.Unlock(t.Context()); !errors.Is(err, step.want) {
					t.Errorf("call %d of Unlock after %s returned %v, want %v", call, step.name, err, step.want)
				}
			}
		}
	})
}
