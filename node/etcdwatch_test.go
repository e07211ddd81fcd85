package node

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// etcdWatch is a stream of watchers.
type etcdWatch struct {
	pb.Watch_WatchClient
	t    *testing.T
	stop context.CancelFunc
}

// watch opens a stream with one watcher.
func (c *etcdClient) watch(q *pb.WatchCreateRequest) *etcdWatch {
	c.t.Helper()
	ctx, stop := context.WithCancel(c.ctx)
	w := &etcdWatch{succeed(pb.NewWatchClient(c.conn).Watch(ctx))(c.t), c.t, stop}
	if response := w.create(q); !response.Created || response.Canceled {
		c.t.Fatalf("the request %v got %v, want a new watcher", q, response)
	}
	return w
}

func (w *etcdWatch) next() *pb.WatchResponse {
	w.t.Helper()
	return succeed(w.Recv())(w.t)
}

func (w *etcdWatch) create(q *pb.WatchCreateRequest) *pb.WatchResponse {
	w.t.Helper()
	return succeed(w.try(q))(w.t)
}

func (w *etcdWatch) try(q *pb.WatchCreateRequest) (*pb.WatchResponse, error) {
	w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}) // Recv reports any error.
	return w.Recv()
}

func (w *etcdWatch) askProgress() {
	w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: new(pb.WatchProgressRequest)}})
}

// expect checks the next responses. An event is written as its type, key, revision and previous value, as in
// "PUT k 3 old". Other responses begin with the watch ID, which is -1 for the whole stream: "5 progress 2", or
// "0 canceled, compacted 6".
func (w *etcdWatch) expect(want ...string) {
	w.t.Helper()
	var got []string
	for len(got) < len(want) {
		switch response := w.next(); {
		case response.Canceled:
			got = append(got, fmt.Sprintf("%d canceled, compacted %d", response.WatchId, response.CompactRevision))
		case len(response.Events) == 0:
			got = append(got, fmt.Sprintf("%d progress %d", response.WatchId, response.Header.Revision))
		default:
			for _, e := range response.Events {
				got = append(got, strings.TrimSpace(fmt.Sprintf("%v %s %d %s", e.Type, e.Kv.Key, e.Kv.ModRevision, e.PrevKv.GetValue())))
			}
		}
	}
	if !slices.Equal(got, want) {
		w.t.Fatalf("got %q, want %q", got, want)
	}
}

// expectOnly is like expect, and also checks that there are no other events up to the
// revision.
func (w *etcdWatch) expectOnly(revision int64, want ...string) {
	w.t.Helper()
	w.askProgress()
	w.expect(append(want, fmt.Sprint("-1 progress ", revision))...)
}

func (w *etcdWatch) expectEnd(want error) {
	w.t.Helper()
	if response, err := w.Recv(); !errors.Is(err, want) {
		w.t.Fatalf("got the response %v and the error %v, want the error %v", response, err, want)
	}
}

// readUntilLast reads a watcher of all keys and keeps requesting progress. Its argument is the last revision that
// the watcher has received so far. Each revision must have one event. It stops at the key "last" or at a
// compaction, and returns the last revision that it has received.
func (w *etcdWatch) readUntilLast(lastRevision int64) (finalRevision int64, compacted bool) {
	w.t.Helper()
	for w.askProgress(); ; {
		response := w.next()
		if response.Canceled {
			return lastRevision, response.CompactRevision > lastRevision
		}
		if len(response.Events) == 0 {
			if response.Header.Revision != lastRevision {
				w.t.Fatalf("progress %d after the event %d", response.Header.Revision, lastRevision)
			}
			w.askProgress()
		}
		for _, e := range response.Events {
			lastRevision++
			if e.Kv.ModRevision != lastRevision || e.PrevKv.GetVersion() != e.Kv.Version-1 {
				w.t.Fatalf("got revision %d with version %d and previous version %d, want revision %d", e.Kv.ModRevision, e.Kv.Version, e.PrevKv.GetVersion(), lastRevision)
			}
			if string(e.Kv.Key) == "last" {
				return lastRevision, false
			}
		}
	}
}

func allKeysFrom(revision int64) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: revision, PrevKv: true}
}

func TestEtcdWatchersGetTheirEvents(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		c := newEtcd(t, cl.etcdCluster(1, nil)[0], "a", store.Settings{})
		a, b := []byte("a"), []byte("b")
		cases := []struct {
			q    *pb.WatchCreateRequest
			want []string
		}{
			{allKeysFrom(2), []string{"PUT a 2", "PUT b 3", "PUT a 4 1", "PUT aa 5", "DELETE a 6 3", "DELETE aa 6 4", "DELETE b 6 2", "PUT a 7"}},
			{&pb.WatchCreateRequest{Key: a, StartRevision: 1}, []string{"PUT a 2", "PUT a 4", "DELETE a 6", "PUT a 7"}},
			{&pb.WatchCreateRequest{Key: a, RangeEnd: b, StartRevision: 5}, []string{"PUT aa 5", "DELETE a 6", "DELETE aa 6", "PUT a 7"}},
			{&pb.WatchCreateRequest{Key: b, StartRevision: 2, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}}, []string{"DELETE b 6"}},
			{&pb.WatchCreateRequest{Key: b, StartRevision: 2, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE}}, []string{"PUT b 3"}},
		}
		var earlyWatches []*etcdWatch
		for _, x := range cases {
			earlyWatches = append(earlyWatches, c.watch(x.q))
		}
		for i, key := range []string{"a", "b", "a", "aa"} {
			c.put(key, fmt.Sprint(i+1))
		}
		succeed(c.DeleteRange(c.ctx, &pb.DeleteRangeRequest{Key: a, RangeEnd: []byte{0}}))(t)
		fromNow := c.watch(allKeysFrom(0))
		c.put("a", "5")
		fromNow.expectOnly(7, "PUT a 7")
		for i, x := range cases {
			earlyWatches[i].expectOnly(7, x.want...)
			c.watch(x.q).expectOnly(7, x.want...)
		}

		succeed(c.Compact(c.ctx, &pb.CompactionRequest{Revision: 6}))(t)
		c.watch(allKeysFrom(5)).expect("0 canceled, compacted 6") // The watcher is canceled even if the node still has the events in memory.
		c.watch(allKeysFrom(6)).expectOnly(7, "DELETE a 6", "DELETE aa 6", "DELETE b 6", "PUT a 7")

		w := c.watch(&pb.WatchCreateRequest{Key: a, WatchId: 1})
		for _, q := range []*pb.WatchCreateRequest{{Key: a, WatchId: 1}, {Key: b, RangeEnd: a}, {Key: a, StartRevision: -1}} {
			if got := w.create(q); !got.Created || !got.Canceled || got.WatchId != -1 || got.CancelReason == "" {
				t.Errorf("the invalid request %v got %v, want it canceled with a reason", q, got)
			}
		}
		if first, second := w.create(&pb.WatchCreateRequest{Key: b}), w.create(&pb.WatchCreateRequest{Key: []byte("c")}); first.WatchId != 0 || second.WatchId != 2 {
			t.Errorf("new watchers get %v and %v, want the IDs 0 and 2", first, second)
		}
		w.Send(new(pb.WatchRequest))
		for _, id := range []int64{9, 1} {
			w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
		}
		w.expect("1 canceled, compacted 0")
		w.CloseSend()
		c.put("a", "")
		c.put("b", "")
		w.expect("PUT b 9")
	})
}

func TestEtcdWatches(t *testing.T) {
	eachWithEtcdNode(t, map[string]func(*testing.T, testNode){
		"idle": testEtcdIdleWatchers, "fragments": testEtcdFragments, "slow readers": testEtcdSlowReaders, "deletion": testEtcdDeletion,
	})
}

func testEtcdIdleWatchers(t *testing.T, n testNode) {
	c := newEtcd(t, n, "idle", store.Settings{ProgressInterval: store.ProgressIntervalMin})
	revision := c.put("other", "")
	silent := c.watch(&pb.WatchCreateRequest{Key: []byte("k")})
	future := c.watch(&pb.WatchCreateRequest{Key: []byte("k"), ProgressNotify: true, StartRevision: revision + 2})
	future.askProgress()
	c.watch(&pb.WatchCreateRequest{Key: []byte("k"), ProgressNotify: true, WatchId: 5}).expect("5 progress 2", "5 progress 2", "5 progress 2")
	c.put("k", "")
	silent.expect("PUT k 3")
	// The watcher future starts at revision 4. Progress at revision 2 would make its client resume at 3, before that start.
	if response := future.next(); response.Header.Revision != 3 || len(response.Events) > 0 {
		t.Errorf("a watcher from revision 4 on gets %v, want progress at revision 3", response)
	}
}

// testEtcdFragments checks that a revision that is larger than one read of the history
// arrives in one response, or in fragments if the watcher allows them.
func testEtcdFragments(t *testing.T, n testNode) {
	const keys = 8
	c := newEtcd(t, n, "fragments", store.Settings{})
	for i := range keys {
		c.put(fmt.Sprint(i), strings.Repeat("x", store.EventBytes/3))
	}
	for _, startsLate := range []bool{true, false} {
		revision := succeed(c.direct.Describe(c.ctx))(t).Revision + 1
		watch := func(fragment bool) *etcdWatch {
			return c.watch(&pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: revision, PrevKv: true, Fragment: fragment})
		}
		watchers := map[bool]*etcdWatch{}
		if !startsLate {
			watchers[false] = watch(false)
			watchers[true] = watch(true)
		}
		q := new(pb.TxnRequest)
		for i := range keys {
			q.Success = append(q.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, i), IgnoreValue: true}}})
		}
		succeed(c.Txn(c.ctx, q))(t)
		if startsLate {
			watchers[false] = watch(false)
			watchers[true] = watch(true)
		}
		for fragment, w := range watchers {
			got, responses := "", 0
			for hasMore := true; hasMore; responses++ {
				response := w.next()
				for _, e := range response.Events {
					got += string(e.PrevKv.GetKey())
				}
				hasMore = response.Fragment
			}
			if got != "01234567" || fragment != (responses > 1) {
				t.Errorf("late %v, fragments %v: the keys %s come in %d responses", startsLate, fragment, got, responses)
			}
			w.stop()
		}
	}
}

// testEtcdSlowReaders checks that a client that does not read delays no other client. Later
// it gets all events, or learns that they are compacted.
func testEtcdSlowReaders(t *testing.T, n testNode) {
	c := newEtcd(t, n, "slow", store.Settings{})
	slow, slower := c.watch(allKeysFrom(0)), c.watch(allKeysFrom(0))
	quick := c.watch(&pb.WatchCreateRequest{Key: []byte("last")})
	for range 60 {
		c.put("k", strings.Repeat("x", 100<<10))
	}
	last := c.put("last", "")
	quick.expect(fmt.Sprint("PUT last ", last))
	for _, w := range []*etcdWatch{slow, c.watch(allKeysFrom(2))} {
		if received, _ := w.readUntilLast(1); received != last {
			t.Errorf("a slow reader gets %d of %d revisions", received, last)
		}
	}
	succeed(c.Compact(c.ctx, &pb.CompactionRequest{Revision: last}))(t)
	wait.For(t, "the history is swept", func() bool { return succeed(c.Status(c.ctx, new(pb.StatusRequest)))(t).DbSize < 150<<10 })
	if received, compacted := slower.readUntilLast(1); !compacted {
		t.Errorf("a reader behind a compaction is told revision %d of %d, and not that the rest is gone", received, last)
	}
}

// testEtcdDeletion checks that watchers never get the events of another virtual etcd with
// the same name.
func testEtcdDeletion(t *testing.T, n testNode) {
	c := newEtcd(t, n, "deleted", store.Settings{})
	w := c.watch(allKeysFrom(0))
	other := newEtcd(t, n, "other", store.Settings{})
	other.put("k", "")
	succeed(virtual.Call(c.ctx, c.direct, store.Drop, new(store.Nothing)))(t)
	succeed(n.redis().Copy(c.ctx, store.Key("other"), store.Key("deleted"), 0, false).Result())(t)
	succeed(virtual.Call(c.ctx, other.direct, store.Drop, new(store.Nothing)))(t)
	w.expectEnd(virtual.ErrReplaced)
	if _, err := other.Put(c.ctx, &pb.PutRequest{Key: []byte("k")}); !store.IsMissing(err) {
		t.Errorf("a put to a virtual etcd that is gone: got %v, want it reported as missing", err)
	}
	wait.For(t, "the new one can be watched", func() bool {
		w.Watch_WatchClient = succeed(pb.NewWatchClient(c.conn).Watch(c.ctx))(t)
		w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: allKeysFrom(1)}})
		_, err := w.Recv()
		return status.Code(err) != codes.Unavailable
	})
	w.expectOnly(2, "PUT k 2")
	succeed(virtual.Call(c.ctx, c.direct, store.Drop, new(store.Nothing)))(t)
	w.expectEnd(virtual.ErrReplaced)
}

// In TestEtcdOutlivesMovesAndLeaders, clients write while the shard moves and while its
// leader is killed. The watchers at the other nodes must get each revision once. A long
// lease must survive, and a short one must get its whole TTL again from the new leader.
func TestEtcdOutlivesMovesAndLeaders(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.etcdCluster(3, nil)
		first := newEtcd(t, nodes[0], "a", store.Settings{})
		var clients []*etcdClient
		var watchers []*etcdWatch
		for _, n := range nodes {
			clients = append(clients, dialEtcd(t, n, first.host))
			watchers = append(watchers, clients[len(clients)-1].watch(allKeysFrom(0)))
		}
		longLease := succeed(first.LeaseGrant(first.ctx, &pb.LeaseGrantRequest{TTL: 600}))(t).ID
		// writeDuring keeps the clients writing while the function disturb runs. A failed write may or may not
		// have taken effect.
		acked, unknown := int64(0), int64(0)
		writeDuring := func(clients []*etcdClient, disturb func()) {
			var writers sync.WaitGroup
			var countsMu sync.Mutex
			ctx, stopWriters := context.WithCancel(t.Context())
			defer writers.Wait()
			defer stopWriters()
			for i, c := range clients {
				writers.Go(func() {
					mustRetry := func(err error) bool { return err != nil && c.ctx.Err() == nil }
					for err := error(nil); ctx.Err() == nil || mustRetry(err); time.Sleep(5 * time.Millisecond) {
						_, err = c.Put(c.ctx, &pb.PutRequest{Key: fmt.Append(nil, i), Lease: longLease})
						if countsMu.Lock(); err == nil {
							acked++
						} else {
							unknown++
						}
						countsMu.Unlock()
					}
				})
			}
			disturb()
		}
		writeDuring(clients, func() {
			for range 2 {
				if m := cl.MoveShardOf(store.Key("a")); !m.Verified {
					t.Fatalf("the move ended as %+v", m)
				}
			}
		})
		leader := cl.LeaderOf(store.Key("a"))
		clients = slices.Delete(clients, leader, leader+1)
		watchers = slices.Delete(watchers, leader, leader+1)
		c := clients[0]
		succeed(c.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{TTL: 3}))(t)
		time.Sleep(time.Second) // The next leader must not count this time against the lease.
		stoppedAt := time.Now()
		writeDuring(clients, func() { cl.Kill(leader) })
		last := c.put("last", "")
		if writes := last - 2; writes < acked || writes > acked+unknown {
			t.Errorf("%d revisions for %d writes and %d that have failed", writes, acked, unknown)
		}
		for _, w := range watchers {
			if received, _ := w.readUntilLast(1); received != last {
				t.Errorf("a watcher gets %d of %d revisions", received, last)
			}
		}
		wait.For(t, "only the short lease ends", func() bool {
			response, _ := c.LeaseLeases(c.ctx, new(pb.LeaseLeasesRequest))
			return len(response.GetLeases()) == 1 && response.Leases[0].ID == longLease
		})
		if time.Since(stoppedAt) < 3*time.Second {
			t.Errorf("a lease of 3 s has ended %v after the leader stopped", time.Since(stoppedAt))
		}
	})
}

// TestEtcdWatchWithoutAMajority checks that a client that requires a leader learns that
// there is none, so that it can try another node. Other watchers must keep waiting, and
// calls must not pile up in the cluster.
func TestEtcdWatchWithoutAMajority(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.etcdCluster(3, nil)
		c := newEtcd(t, nodes[0], "a", store.Settings{})
		plainWatch := c.watch(allKeysFrom(0))
		c.ctx = metadata.AppendToOutgoingContext(c.ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
		leaderWatch := c.watch(allKeysFrom(0))
		c.put("k", "")
		leaderWatch.expect("PUT k 2")
		plainWatch.expect("PUT k 2")
		nodes[1].stop()
		nodes[2].stop()
		var calls sync.WaitGroup
		var refused atomic.Int64
		// Call more etcds than the port lets send to the two groups at the same time. The etcds need not exist.
		for i := range 48 * max(runtime.GOMAXPROCS(0), runtime.NumCPU()) {
			other := dialEtcd(t, nodes[0], fmt.Sprint("other-", i, etcdDomain))
			calls.Go(func() {
				if _, err := other.Put(other.ctx, &pb.PutRequest{Key: []byte("k")}); errors.Is(err, virtual.ErrNoAnswers) {
					refused.Add(1)
				}
			})
		}
		if calls.Wait(); refused.Load() == 0 {
			t.Error("the port has forwarded all calls, want some refused")
		}
		leaderWatch.expectEnd(rpctypes.ErrGRPCNoLeader)
		plainWatch.stop()
		if response, err := plainWatch.Recv(); status.Code(err) != codes.Canceled {
			t.Errorf("the other watcher got %v (%v), want it to wait until it is canceled", response, err)
		}
	})
}
