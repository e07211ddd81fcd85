package etcdport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These are the two groups of a fakeCluster.
const busyGroup, idleGroup = 2, 3

// fakeCluster holds back puts until the test completes them, and responds to all other calls at once. Each virtual etcd
// has two keys and is at revision 2.
type fakeCluster struct {
	*testing.T
	// Client is nil, because only the methods below are called.
	Client
	server *Server
	users  *access.Users
	shards *shardmap.Map
	calls  sync.WaitGroup
	// intercept, if set, gets the first chance to handle each operation.
	intercept func(op string, request []byte) (r reply.Reply, answered bool)
	// ignoresReplyBytes makes the leader ignore the size limit for a response.
	ignoresReplyBytes bool

	heap fakeHeap
	gate *admit.Gate
	host *memnet.Host

	// mu guards the fields below.
	mu   sync.Mutex
	puts []func()
	// errorsByOp maps operations to the errors with which they fail.
	errorsByOp map[string]error
	// onPage runs before the first page of a range is returned.
	onPage func()
	// nodes lists the addresses of the nodes that are up.
	nodes []string
}

// withPort runs a test of the port in virtual time.
func withPort(t *testing.T, test func(*fakeCluster)) { withPortOf(t, testMemory, test) }

func withPortOf(t *testing.T, memory int, test func(*fakeCluster)) {
	bubble.Test(t, func(t *testing.T) {
		c := &fakeCluster{T: t, users: access.NewUsers(), shards: &shardmap.Map{Shards: []shardmap.Assignment{{Group: busyGroup}, {Group: idleGroup}}}}
		c.users.Follow(c.shards)
		c.gate = admit.New(admit.Options{Budget: admit.Budget{Bytes: memory}, Heap: &c.heap})
		c.host = memnet.New().Host("10.0.0.1")
		listener, err := c.host.Listen(t.Context(), "tcp", portAddr)
		if err != nil {
			t.Fatal(err)
		}
		c.server = Serve(Options{
			Listener: listener, Gate: c.gate, Client: c, Users: c.users, TempDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler),
			KnownAddrsFile: filepath.Join(t.TempDir(), "knownAddrs"), Nodes: c.liveNodes, Observe: func(string, time.Duration, error) {},
			Refusal: func() string { return "" },
		})
		// t.Context has canceled all calls by the time this runs.
		t.Cleanup(func() {
			c.calls.Wait()
			c.server.Close(context.Background())
			c.expectGate("in the end", 0 /* waiters */, 0 /* reservedBytes */)
			c.gate.Close()
		})
		test(c)
	})
}

func (c *fakeCluster) liveNodes() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes
}

func (c *fakeCluster) Map() *shardmap.Map { return c.shards }

func (c *fakeCluster) WatchNamesWithPrefix(context.Context, string) (*client.Watcher, error) {
	return nil, client.ErrNoQuorum
}

func (c *fakeCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	args := q.Ops[0].GetRun().Args
	// Responses use the same encoding as requests.
	respond := func(args [][]byte, _ error) {
		r := reply.Bulk(args[len(args)-1])
		done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: r.Append(nil)}}}, nil)
	}
	if c.intercept != nil {
		if r, answered := c.intercept(string(args[2]), args[3]); answered {
			if neededBytes := uint64(len(r.Data)); !c.ignoresReplyBytes && q.ReplyBytes > 0 && neededBytes > q.ReplyBytes {
				done(&flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: neededBytes}, nil)
				return
			}
			done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: r.Append(nil)}}}, nil)
			return
		}
	}
	c.mu.Lock()
	refusal, onPage := c.errorsByOp[string(args[2])], c.onPage
	c.mu.Unlock()
	switch op := string(args[2]); {
	case refusal != nil:
		done(nil, refusal)
	case op == "put":
		c.mu.Lock()
		defer c.mu.Unlock()
		c.puts = append(c.puts, func() { respond(encode(new(pb.PutResponse))) })
	case op == "describe":
		respond(encode(&store.Info{ID: 1, Revision: 2, Settings: store.Defaults}))
	case op == "events":
		respond(encode(&store.Events{ID: 1, Revision: 2, Next: 3, List: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte("a"), ModRevision: 2}}}}))
	case op == "range" && onPage != nil:
		c.locked(func() { c.onPage = nil })
		onPage()
		respond(encode(&pb.RangeResponse{Header: store.Header(1, 2), Kvs: []*mvccpb.KeyValue{{Key: []byte("a")}}, More: true}))
	case op == "range":
		respond(encode(&pb.RangeResponse{Header: store.Header(1, 2), Kvs: []*mvccpb.KeyValue{{Key: []byte("b")}}}))
	default:
		respond(encode(new(pb.LeaseKeepAliveResponse)))
	}
}

func encode[A any](a *A) ([][]byte, error) { return store.Op[A, A]{}.Args("", a) }

func (c *fakeCluster) locked(do func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	do()
}

// callContext returns the context for a call to a virtual etcd in the given group. The etcd's name begins with prefix.
func (c *fakeCluster) callContext(group raft.GroupID, prefix string) context.Context {
	for name := prefix + "-"; ; {
		name += "x"
		if _, owner := c.shards.Owner([]byte(store.Key(name))); owner.Group == group {
			return metadata.NewIncomingContext(c.Context(), metadata.Pairs(
				authorityHeader, name+".etcd.test", rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader))
		}
	}
}

// start runs a call in a goroutine, and waits until it has returned or is blocked.
func (c *fakeCluster) start(call func() error) <-chan error {
	ended := make(chan error, 1)
	c.calls.Go(func() { ended <- call() })
	synctest.Wait()
	return ended
}

func (c *fakeCluster) get(ctx context.Context) error {
	_, err := (&kvService{s: c.server}).Range(ctx, virtual.RangeAll(0))
	return err
}

// cacheSettings makes the port read the settings of a virtual etcd, so that each later call needs only one turn of
// the scheduler, which limits the calls in flight to a group.
func (c *fakeCluster) cacheSettings(ctx context.Context) {
	c.Helper()
	if err := c.get(ctx); err != nil {
		c.Fatal(err)
	}
}

// saturatingCalls is how many puts the function saturate sends to the first etcd. They share one turn. Each other etcd gets
// one put.
const saturatingCalls = 30

// saturate fills all free turns of the busy group with puts. A turn is the right to have calls in flight to a group.
func (c *fakeCluster) saturate() {
	var callContexts []context.Context
	for i := range turnsPerCPU * runtime.GOMAXPROCS(0) {
		callContexts = append(callContexts, c.callContext(busyGroup, fmt.Sprint("crowd", i)))
		c.cacheSettings(callContexts[i])
	}
	for _, ctx := range append(slices.Repeat(callContexts[:1], saturatingCalls-1), callContexts...) {
		c.start(func() error {
			_, err := (&kvService{s: c.server}).Put(ctx, new(pb.PutRequest))
			return err
		})
	}
}

// completeSlowly completes one put of saturate per second. It leaves the last put of the first turn pending, so no turn
// becomes free, and other calls fail with ErrOverloaded.
func (c *fakeCluster) completeSlowly() {
	for range saturatingCalls - 1 {
		time.Sleep(time.Second)
		c.completePut()
	}
}

// completeAll completes all puts, which ends the overload.
func (c *fakeCluster) completeAll() {
	for c.completePut() {
	}
}

func (c *fakeCluster) completePut() bool {
	synctest.Wait()
	var respond func()
	c.locked(func() {
		if len(c.puts) > 0 {
			respond, c.puts = c.puts[0], c.puts[1:]
		}
	})
	if respond != nil {
		respond()
	}
	return respond != nil
}

// stream is the server side of a streaming call.
type stream[Q, A any] struct {
	grpc.ServerStream
	ctx       context.Context
	requests  chan *Q
	responses chan *A
}

func newStream[Q, A any](ctx context.Context) *stream[Q, A] {
	return &stream[Q, A]{ctx: ctx, requests: make(chan *Q, 1), responses: make(chan *A, 100)}
}

func (s *stream[Q, A]) Context() context.Context { return s.ctx }

func (s *stream[Q, A]) Send(a *A) error { s.responses <- a; return nil }

func (s *stream[Q, A]) Recv() (*Q, error) {
	select {
	case q := <-s.requests:
		return q, nil
	case <-s.ctx.Done():
		return nil, io.EOF
	}
}

func TestOverloadStaysInItsGroup(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		c.saturate()
		began := time.Now()
		if err := c.get(c.callContext(idleGroup, "a")); err != nil || time.Since(began) != 0 {
			c.Errorf("a read in the idle group took %v and returned %v, want no delay and no error", time.Since(began), err)
		}
		result := c.start(func() error { return c.get(c.callContext(busyGroup, "a")) })
		c.completeSlowly()
		if err := <-result; !errors.Is(err, virtual.ErrOverloaded) {
			c.Errorf("a read in the saturated group returned %v, want ErrOverloaded", err)
		}
	})
}

func TestKeepAlivesDoNotWaitForOtherCalls(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		c.saturate()
		s := newStream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse](c.callContext(busyGroup, "a"))
		s.requests <- new(pb.LeaseKeepAliveRequest)
		c.start(func() error { return (&leaseService{s: c.server}).LeaseKeepAlive(s) })
		if len(s.responses) != 1 {
			c.Error("the keep-alive got no response while the group was saturated")
		}
	})
}

// watch opens a stream that requires a leader, saturates its group, and wakes its feed.
func (c *fakeCluster) watch() (*stream[pb.WatchRequest, pb.WatchResponse], <-chan error) {
	s := newStream[pb.WatchRequest, pb.WatchResponse](c.callContext(busyGroup, "a"))
	ended := c.start(func() error { return (&watchService{s: c.server}).Watch(s) })
	c.saturate()
	c.server.feeds.wake(client.Event{Kind: client.EventReset})
	return s, ended
}

func watchFrom(revision int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a"), StartRevision: revision}}}
}

// Kubernetes lists all objects again when a watch ends with "no leader", which would make an overload worse.
func TestAWatchOutlastsAnOverload(t *testing.T) {
	for name, test := range map[string]struct {
		request   *pb.WatchRequest
		responses int
	}{
		"only the feed reads":                      {new(pb.WatchRequest), 0},
		"a new watcher reads the current revision": {watchFrom(0), 1},
		"a new watcher reads the history":          {watchFrom(1), 2},
	} {
		withPort(t, func(c *fakeCluster) {
			s, ended := c.watch()
			s.requests <- test.request
			c.completeSlowly()
			c.completeAll()
			time.Sleep(time.Second)
			if len(ended) > 0 {
				c.Errorf("%s: the stream has ended: %v", name, <-ended)
			}
			if len(s.responses) != test.responses {
				c.Errorf("%s: %d responses, want %d", name, len(s.responses), test.responses)
			}
		})
	}
}

// lockOut revokes all permissions of the callers.
func (c *fakeCluster) lockOut() {
	c.users.Follow(&shardmap.Map{Access: shardmap.Access{Revision: 1, Users: []shardmap.User{{Name: access.Default, Rules: "off", Revision: 1}}}})
}

func TestRightsAreCheckedAgainAfterAWait(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		watch, watchEnded := c.watch()
		watch.requests <- watchFrom(1)
		list := newStream[pb.RangeRequest, pb.RangeStreamResponse](watch.ctx)
		listEnded := c.start(func() error { return (&kvService{s: c.server}).RangeStream(virtual.RangeAll(0), list) })
		c.lockOut()
		c.completeAll()
		if len(watchEnded) == 0 || <-watchEnded == nil || len(watch.responses) != 1 {
			c.Errorf("want a watch that ends after its creation response, got %d responses", len(watch.responses))
		}
		if err := <-listEnded; err == nil || len(list.responses) != 0 {
			c.Errorf("the range sent %d responses and ended with %v, want no responses and an error", len(list.responses), err)
		}
	})
}

func TestAWatchEndsIfItsGroupDoesNotAnswer(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		_, ended := c.watch()
		time.Sleep(6 * time.Second)
		if len(ended) == 0 {
			c.Fatal("the stream is still open")
		}
		if err := <-ended; !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			c.Errorf("the stream has ended with %v, want ErrGRPCNoLeader", err)
		}
	})
}

func TestARangeThatHasBegunOutlastsAnOverload(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		saturated := make(chan struct{})
		c.locked(func() { c.onPage = func() { <-saturated } })
		ended := c.start(func() error { return c.get(c.callContext(busyGroup, "a")) })
		c.saturate()
		// A waiting put now takes the turn that the first page had.
		close(saturated)
		c.completeSlowly()
		if len(ended) > 0 {
			c.Fatalf("the range has ended during the overload: %v", <-ended)
		}
		c.completeAll()
		if err := <-ended; err != nil {
			c.Error(err)
		}
	})
}

func TestASnapshotOutlastsAnOverload(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		s := newStream[pb.SnapshotRequest, pb.SnapshotResponse](c.callContext(busyGroup, "a"))
		c.cacheSettings(s.ctx)
		c.saturate()
		ended := c.start(func() error { return (&maintenanceService{s: c.server}).Snapshot(nil, s) })
		c.completeSlowly()
		c.completeAll()
		if err := <-ended; err != nil || len(s.responses) == 0 {
			c.Errorf("the snapshot sent %d pieces and ended with %v, want pieces and no error", len(s.responses), err)
		}
	})
}

// A snapshot that retried forever would block the snapshots of other groups.
func TestRetriesEnd(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		c.locked(func() { c.errorsByOp = map[string]error{"range": client.ErrBusy} })
		s := newStream[pb.SnapshotRequest, pb.SnapshotResponse](c.callContext(busyGroup, "a"))
		ended := c.start(func() error { return (&maintenanceService{s: c.server}).Snapshot(nil, s) })
		if len(ended) > 0 {
			c.Fatalf("the first refusal has ended the snapshot: %v", <-ended)
		}
		time.Sleep(time.Minute)
		if len(ended) == 0 || !errors.Is(<-ended, virtual.ErrOverloaded) {
			c.Error("the snapshot has not ended with ErrOverloaded")
		}
	})
}

func TestOldSettingsAreUsedIfNewOnesCannotBeRead(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		cachedEtcdCtx := c.callContext(busyGroup, "a")
		c.cacheSettings(cachedEtcdCtx)
		c.locked(func() { c.errorsByOp = map[string]error{"describe": client.ErrNoQuorum} })
		time.Sleep(settingsTTL + time.Second)
		if err := c.get(cachedEtcdCtx); err != nil {
			c.Errorf("a read with outdated cached settings failed: %v", err)
		}
		if err := c.get(c.callContext(busyGroup, "b")); !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			c.Errorf("a read without cached settings returned %v, want ErrGRPCNoLeader", err)
		}
	})
}
