package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/lockpb"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
)

// The tests in this file send what libraries send. A limit may slow them, but must leave nothing broken.

// withEitherRate runs a test with a rate for the user, and with one for the virtual etcd.
func withEitherRate(t *testing.T, rate int, test func(*testing.T, *batchCluster)) {
	t.Run("user", func(t *testing.T) {
		withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
			mustSucceed(t, m.etcdPut(m.etcdConn()))
			m.set(fmt.Sprint("batch max-rate=", rate))
			test(t, m)
		})
	})
	t.Run("etcd", func(t *testing.T) {
		withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
			etcd := virtual.Etcd{Cluster: m.goClient("ops", time.Minute), Name: "default"}
			_, err := virtual.Call(t.Context(), etcd, store.Create, &store.Creation{Settings: store.Settings{MaxRate: int64(rate)}})
			mustSucceed(t, err)
			test(t, m)
		})
	})
}

// inParallel calls f n times at once, and waits for all calls.
func inParallel(n int, f func(i int)) {
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { f(i) })
	}
	calls.Wait()
}

// crowd keeps 50 calls waiting on a connection, until stop is called.
func (m *batchCluster) crowd(c *grpc.ClientConn) (served *atomic.Int64, stop func()) {
	ctx, cancel := context.WithCancel(m.etcdContext())
	served = new(atomic.Int64)
	var calls sync.WaitGroup
	for range 50 {
		calls.Go(func() {
			for ctx.Err() == nil {
				if _, err := pb.NewKVClient(c).Range(ctx, &pb.RangeRequest{Key: []byte("k")}); err == nil {
					served.Add(1)
				} else if ctx.Err() == nil {
					m.t.Errorf("a read without a deadline: %v", err)
					return
				}
			}
		})
	}
	time.Sleep(time.Second)
	return served, func() { cancel(); calls.Wait() }
}

func (m *batchCluster) mustHaveNoLocks(c *grpc.ClientConn) {
	m.t.Helper()
	r, err := pb.NewKVClient(c).Range(m.etcdContext(), &pb.RangeRequest{Key: []byte("lock"), RangeEnd: []byte("locl")})
	if err != nil || r.Count != 0 {
		m.t.Errorf("%d locks are left (%v)", r.GetCount(), err)
	}
}

// Each of 20 sessions takes a lock, reads it, and releases it in one of the four ways. The queue is ten seconds long,
// and a release has one second. No call is retried.
func TestNoLockStaysBlockedAboveARate(t *testing.T) {
	const rate = 5
	withEitherRate(t, rate, func(t *testing.T, m *batchCluster) {
		c, ctx, began := m.etcdConn(), m.etcdContext(), time.Now()
		kv, leases := pb.NewKVClient(c), pb.NewLeaseClient(c)
		served, stop := m.crowd(c)
		inParallel(20, func(i int) {
			key := fmt.Append(nil, "lock", i)
			lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
			if err == nil {
				put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Lease: lease.ID}}}
				_, err = kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put}})
			}
			if err != nil {
				t.Errorf("taking %s: %v", key, err)
				return
			}
			shortCtx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			// An election resigns only if its context has ended.
			deadline, _ := shortCtx.Deadline()
			if _, err := kv.Range(shortCtx, &pb.RangeRequest{Key: key}); err != nil && time.Now().Before(deadline) {
				t.Errorf("reading %s has failed before its deadline: %v", key, err)
			}
			shortCtx, cancel = context.WithTimeout(ctx, time.Second)
			defer cancel()
			switch deletion := (&pb.DeleteRangeRequest{Key: key}); i % 4 {
			case 0:
				_, err = kv.DeleteRange(shortCtx, deletion)
			case 1:
				_, err = kv.Txn(shortCtx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: deletion}}}})
			case 2:
				_, err = leases.LeaseRevoke(shortCtx, &pb.LeaseRevokeRequest{ID: lease.ID})
			case 3:
				err = c.Invoke(shortCtx, "/v3lockpb.Lock/Unlock", &lockpb.Release{Key: key}, new(lockpb.Done))
			}
			if err != nil {
				t.Errorf("releasing %s: %v", key, err)
			}
		})
		stop()
		m.mustHaveNoLocks(c)
		if calls, allowed := served.Load()+3*20, rate*(time.Since(began).Seconds()+1); float64(calls) > allowed {
			t.Errorf("%d calls have run; the rate allows %.0f", calls, allowed)
		}
	})
}

func TestSessionsAndWatchesOutlastARate(t *testing.T) {
	withEitherRate(t, 5, func(t *testing.T, m *batchCluster) {
		c, ctx := m.etcdConn(), m.etcdContext()
		lease, err := pb.NewLeaseClient(c).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 5})
		mustSucceed(t, err)
		renewals, err := pb.NewLeaseClient(c).LeaseKeepAlive(ctx)
		mustSucceed(t, err)
		_, stop := m.crowd(c)
		defer stop()
		var calls sync.WaitGroup
		calls.Go(func() {
			for range 30 {
				renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID})
				if r, err := renewals.Recv(); r.GetTTL() != 5 {
					t.Errorf("a keep-alive got %v, %v", r, err)
					return
				}
				time.Sleep(time.Second)
			}
		})
		calls.Go(func() {
			// A Lock that its client has canceled must not take the lock later.
			canceledCtx, cancel := context.WithCancel(ctx)
			time.AfterFunc(time.Second, cancel)
			err := c.Invoke(canceledCtx, "/v3lockpb.Lock/Lock", &lockpb.Claim{Name: []byte("lock"), Lease: lease.ID}, new(lockpb.Locked))
			if status.Code(err) != codes.Canceled {
				t.Errorf("a canceled Lock: %v", err)
			}
			m.mustHaveNoLocks(c)
		})
		watch, err := pb.NewWatchClient(c).Watch(ctx)
		mustSucceed(t, err)
		watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}})
		if r, err := watch.Recv(); err != nil || !r.Created {
			t.Errorf("got %v, %v; want a new watch", r, err)
		}
		calls.Wait()
	})
}

func TestALockIsReleasedBeyondTheLimitOfConnections(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		m.set("batch max-connections=1")
		first, second, ctx := m.etcdConn(), pb.NewKVClient(m.etcdConn()), m.etcdContext()
		_, err := pb.NewKVClient(first).Put(ctx, &pb.PutRequest{Key: []byte("lock")})
		mustSucceed(t, err)
		if _, err := second.Range(ctx, &pb.RangeRequest{Key: []byte("lock")}); status.Code(err) != codes.Unavailable {
			t.Errorf("a read: %v; want the code after which clients try another endpoint", err)
		}
		for end := time.Now().Add(2 * userlimit.LobbyTime); time.Now().Before(end); {
			_, err = second.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("lock")})
			mustSucceed(t, err)
		}
		m.mustHaveNoLocks(first)
		if n := m.metric(0, "refused_connections_total"); n != 1 {
			t.Errorf("%v connections were refused; want one, which stays open while it deletes", n)
		}
	})
}

func TestSubscribersReturnAboveTheRate(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		m.set("batch max-rate=5")
		_, stop := m.crowd(m.etcdConn())
		defer stop()
		const subscribers, channels = 40, 20
		inParallel(subscribers, func(int) {
			sentinel, c, began := connTo(m.Cluster, 0), m.redis(), time.Now()
			sentinel.usesFinderPort = true
			for _, command := range []string{"AUTH batch secret", "SENTINEL get-master-addr-by-name mymaster", "SENTINEL sentinels mymaster", "SUBSCRIBE +switch-master"} {
				if _, err := sentinel.do(command); err != nil {
					t.Errorf("%s: %v", command, err)
				}
			}
			for _, command := range []string{"SELECT 1", "CLIENT SETNAME a", "INFO", "ROLE", "HELLO 3", "CLIENT TRACKING ON", "UNWATCH", "PING", "SUBSCRIBE first"} {
				if _, err := c.do(command); err != nil {
					t.Errorf("%s: %v", command, err)
				}
			}
			if took := time.Since(began); took > 500*time.Millisecond {
				t.Errorf("the handshakes took %v", took)
			}
			// Further commands wait, however long that takes.
			for i := range channels {
				c.send("SUBSCRIBE", i)
			}
			c.send("DEL lock")
			for i := range channels + 1 {
				if _, err := c.receive(time.Minute); err != nil {
					t.Errorf("command %d: %v", i, err)
					return
				}
			}
			if took := time.Since(began); took < 10*time.Second {
				t.Errorf("%d clients have subscribed to %d channels in %v at a rate of 5", subscribers, channels, took)
			}
		})
		if n := m.must(m.ops, fmt.Sprint("PUBLISH ", channels-1, " hello")); n != subscribers {
			t.Errorf("%v of %d subscribers get a message", n, subscribers)
		}
	})
}

// Far more clients wait than the rate serves within their timeout. After a timeout a client connects again, and repeats
// its write.
func TestAWriteDoesNotRunWhenItsClientTimesOut(t *testing.T) {
	const rate, seconds, timeout = 20, 15, 3 * time.Second
	redisWrite := func(commands ...string) func(*batchCluster) error {
		return func(m *batchCluster) (err error) {
			c := m.redis()
			defer c.close()
			c.send(strings.Join(commands, "\n"))
			deadline := time.Now().Add(timeout)
			for range commands {
				if _, err = c.receive(time.Until(deadline)); err != nil {
					break
				}
			}
			return err
		}
	}
	for name, write := range map[string]func(*batchCluster) error{
		"INCR":  redisWrite("INCR n"),
		"MULTI": redisWrite("MULTI", "INCR n", "EXEC"),
		"JSON": func(m *batchCluster) error {
			return m.jsonPut(&http.Client{Transport: &http.Transport{DialContext: m.Dial, DisableKeepAlives: true}, Timeout: timeout})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
				etcd := m.etcdConn()
				mustSucceed(t, m.etcdPut(etcd))
				m.set(fmt.Sprint("batch max-rate=", rate))
				var callers sync.WaitGroup
				successes := callUntil(&callers, 200, time.Now().Add(seconds*time.Second), func(caller int) error {
					time.Sleep(time.Duration(caller) * 7 * time.Millisecond)
					return write(m)
				})
				callers.Wait()
				r, err := pb.NewKVClient(etcd).Range(m.etcdContext(), &pb.RangeRequest{Key: []byte("k")})
				mustSucceed(t, err)
				applied := int(r.Kvs[0].Version-1) + m.must(m.ops, "INCRBY n 0").(int)
				if n := int(successes.Load()); applied != n || n < rate*seconds/2 || n > rate*(seconds+5) {
					t.Errorf("%d writes were applied and %d have succeeded, in %d s at a rate of %d", applied, n, seconds, rate)
				}
			})
		})
	}
}

func TestARefusedConnectionEndsAndKeepsNoSeat(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		mustBeRefused := func(c *conn, commands string) {
			t.Helper()
			if _, err := c.do(commands); err != errMaxClients {
				t.Errorf("%q: %v; want %v", commands, err, errMaxClients)
			}
			if reply, err := c.receive(100 * time.Millisecond); !errors.Is(err, io.EOF) {
				t.Errorf("after the refusal comes %v, %v; want the end", reply, err)
			}
		}
		m.set("batch max-connections=4 max-rate=2")
		first, idle, busy, stalled := m.redis(), m.redis(), m.redis(), m.redis()
		m.must(idle, "SET k 1")
		mustBeRefused(connTo(m.Cluster, 0), "AUTH batch secret\nSET k 2")

		// After the error of Redis, a library would repeat the part of its pipeline that has run.
		const depth = 20
		for _, c := range []*conn{busy, stalled} {
			m.must(c, strings.Repeat("INCR n\n", depth-1)+"INCR n")
		}
		m.set("batch max-connections=1")
		mustBeRefused(idle, "SET k 3")
		for _, c := range []*conn{busy, stalled} {
			var err error
			for range depth - 1 {
				_, err = c.receive(userlimit.LobbyTime)
			}
			if err == nil || !strings.HasPrefix(err.Error(), `NOTAPPLIED user "batch" has too many connections`) {
				t.Fatalf("the end of a pipeline that has begun: %v; want NOTAPPLIED", err)
			}
		}
		first.close()
		mustBeRefused(busy, "SET k 4")
		if reply, err := stalled.receive(userlimit.LobbyTime + time.Second); !errors.Is(err, io.EOF) {
			t.Errorf("after the refusal comes %v, %v; want the end, although a seat is free", reply, err)
		}
		if value := m.must(m.redis(), "GET k"); value != "1" {
			t.Errorf("a refused connection has written %v", value)
		}
	})
}

func TestAWatchOfTheGoClientOutlastsBothLimits(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		m.set("batch max-rate=5")
		_, stop := m.crowd(m.etcdConn())
		others := []*conn{m.redis(), m.redis(), m.redis(), m.redis()}
		kv := m.goClient("batch", time.Minute)
		watcher, err := kv.Watch(ctx, "k")
		stop()
		mustSucceed(t, err)
		defer watcher.Close()
		m.set("batch max-connections=5")
		time.Sleep(10 * userlimit.LobbyTime)
		m.must(m.ops, "SET k 1")
		for _, c := range others {
			c.close()
		}
		_, err = watcher.Next(ctx)
		mustSucceed(t, err)
		_, err = kv.Put(ctx, "k", nil)
		mustSucceed(t, err)
	})
}

func TestALockOfTheGoClientOutlastsTheRate(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		kv := m.goClient("batch", 10*time.Second)
		lock, err := kv.Lock(t.Context(), "leader", client.LockTTL(2*time.Second))
		mustSucceed(t, err)
		m.set("batch max-rate=10")
		var callers sync.WaitGroup
		callUntil(&callers, 100, time.Now().Add(10*time.Second), func(int) error {
			_, err := kv.Incr(t.Context(), "n", 1)
			return err
		})
		callers.Wait()
		mustSucceed(t, lock.Unlock(t.Context()))
	})
}
