package door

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
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The groups of a stuckCluster.
const busyGroup, idleGroup = 2, 3

// stuckCluster keeps puts until the test answers them, and answers all other calls at once. Each etcd has two keys and is at revision 2.
type stuckCluster struct {
	*testing.T
	Client // nil: only the methods below are called
	server *Server
	users  *access.Users
	shards *shardmap.Map
	calls  sync.WaitGroup
	others func(op string, request []byte) (r reply.Reply, answered bool) // if it is not nil, it is asked first
	// ignoresReplyBytes makes the leader behave like that of release 0.4.0.
	ignoresReplyBytes bool

	heap fakeHeap
	gate *admit.Gate
	host *memnet.Host

	mu     sync.Mutex // guards what follows
	puts   []func()
	refuse map[string]error // by operation
	onPage func()           // runs before the first page of a range is answered
	nodes  []string         // that are up
}

// withPort runs a test of the port in virtual time.
func withPort(t *testing.T, test func(*stuckCluster)) { withPortOf(t, testMemory, test) }

func withPortOf(t *testing.T, memory int, test func(*stuckCluster)) {
	bubble.Test(t, func(t *testing.T) {
		c := &stuckCluster{T: t, users: access.NewUsers(), shards: &shardmap.Map{Shards: []shardmap.Assignment{{Group: busyGroup}, {Group: idleGroup}}}}
		c.users.Follow(c.shards)
		c.gate = admit.New(admit.Options{Budget: admit.Budget{Bytes: memory}, Heap: &c.heap})
		c.host = memnet.New().Host("10.0.0.1")
		listener, err := c.host.Listen(t.Context(), "tcp", portAddr)
		if err != nil {
			t.Fatal(err)
		}
		c.server = Serve(Options{
			Listener: listener, Gate: c.gate, Client: c, Users: c.users, TempDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler),
			RosterFile: filepath.Join(t.TempDir(), "roster"), Nodes: c.up, Observe: func(string, time.Duration, error) {},
			Refusal: func() string { return "" },
		})
		t.Cleanup(func() { // t.Context has ended all calls by now
			c.calls.Wait()
			c.server.Close(context.Background())
			c.expectGate("in the end", 0, 0)
			c.gate.Close()
		})
		test(c)
	})
}

func (c *stuckCluster) up() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes
}

func (c *stuckCluster) Map() *shardmap.Map { return c.shards }

func (c *stuckCluster) WatchNamesWithPrefix(context.Context, string) (*client.Watcher, error) {
	return nil, client.ErrNoQuorum
}

func (c *stuckCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	args := q.Ops[0].GetRun().Args
	answer := func(args [][]byte, _ error) { // responses are encoded like requests
		r := reply.Bulk(args[len(args)-1])
		done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: r.Append(nil)}}}, nil)
	}
	if c.others != nil {
		if r, answered := c.others(string(args[2]), args[3]); answered {
			if need := uint64(len(r.Data)); !c.ignoresReplyBytes && q.ReplyBytes > 0 && need > q.ReplyBytes {
				done(&flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: need}, nil)
				return
			}
			done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: r.Append(nil)}}}, nil)
			return
		}
	}
	c.mu.Lock()
	refusal, onPage := c.refuse[string(args[2])], c.onPage
	c.mu.Unlock()
	switch op := string(args[2]); {
	case refusal != nil:
		done(nil, refusal)
	case op == "put":
		c.mu.Lock()
		defer c.mu.Unlock()
		c.puts = append(c.puts, func() { answer(encode(new(pb.PutResponse))) })
	case op == "describe":
		answer(encode(&store.Info{ID: 1, Revision: 2, Settings: store.Defaults}))
	case op == "events":
		answer(encode(&store.Events{ID: 1, Revision: 2, Next: 3, List: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte("a"), ModRevision: 2}}}}))
	case op == "range" && onPage != nil:
		c.change(func() { c.onPage = nil })
		onPage()
		answer(encode(&pb.RangeResponse{Header: store.Header(1, 2), Kvs: []*mvccpb.KeyValue{{Key: []byte("a")}}, More: true}))
	case op == "range":
		answer(encode(&pb.RangeResponse{Header: store.Header(1, 2), Kvs: []*mvccpb.KeyValue{{Key: []byte("b")}}}))
	default:
		answer(encode(new(pb.LeaseKeepAliveResponse)))
	}
}

func encode[A any](a *A) ([][]byte, error) { return store.Op[A, A]{}.Args("", a) }

func (c *stuckCluster) change(do func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	do()
}

// caller returns the context of a call to an etcd of a group, whose name begins with prefix.
func (c *stuckCluster) caller(group raft.GroupID, prefix string) context.Context {
	for name := prefix + "-"; ; {
		name += "x"
		if _, owner := c.shards.Owner([]byte(store.Key(name))); owner.Group == group {
			return metadata.NewIncomingContext(c.Context(), metadata.Pairs(
				authorityHeader, name+".etcd.test", rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader))
		}
	}
}

// start runs a call, and lets it get as far as it can.
func (c *stuckCluster) start(call func() error) <-chan error {
	ended := make(chan error, 1)
	c.calls.Go(func() { ended <- call() })
	synctest.Wait()
	return ended
}

func (c *stuckCluster) get(ctx context.Context) error {
	_, err := (&kvService{s: c.server}).Range(ctx, virtual.All(0))
	return err
}

// meet makes the port read the settings of an etcd, so that later calls need only their own turn.
func (c *stuckCluster) meet(ctx context.Context) {
	c.Helper()
	if err := c.get(ctx); err != nil {
		c.Fatal(err)
	}
}

// jamCalls is how many calls share the first turn of a jam.
const jamCalls = 30

// jam takes all turns of the busy group with puts, but for those that other calls have.
func (c *stuckCluster) jam() {
	var crowd []context.Context
	for i := range turnsPerCPU * runtime.GOMAXPROCS(0) {
		crowd = append(crowd, c.caller(busyGroup, fmt.Sprint("crowd", i)))
		c.meet(crowd[i])
	}
	for _, ctx := range append(slices.Repeat(crowd[:1], jamCalls-1), crowd...) {
		c.start(func() error {
			_, err := (&kvService{s: c.server}).Put(ctx, new(pb.PutRequest))
			return err
		})
	}
}

// crawl answers one call of a jam each second. That frees no turn, so other calls are refused with ErrOverloaded.
func (c *stuckCluster) crawl() {
	for range jamCalls - 1 {
		time.Sleep(time.Second)
		c.answerPut()
	}
}

// clear ends a jam.
func (c *stuckCluster) clear() {
	for c.answerPut() {
	}
}

func (c *stuckCluster) answerPut() bool {
	synctest.Wait()
	var answer func()
	c.change(func() {
		if len(c.puts) > 0 {
			answer, c.puts = c.puts[0], c.puts[1:]
		}
	})
	if answer != nil {
		answer()
	}
	return answer != nil
}

// stream is the server's end of a call with streams.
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
	withPort(t, func(c *stuckCluster) {
		c.jam()
		began := time.Now()
		if err := c.get(c.caller(idleGroup, "a")); err != nil || time.Since(began) != 0 {
			c.Errorf("in another group, after %v: %v", time.Since(began), err)
		}
		refused := c.start(func() error { return c.get(c.caller(busyGroup, "a")) })
		c.crawl()
		if err := <-refused; !errors.Is(err, virtual.ErrOverloaded) {
			c.Errorf("in the same group: %v", err)
		}
	})
}

func TestKeepAlivesDoNotWaitForOtherCalls(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		c.jam()
		s := newStream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse](c.caller(busyGroup, "a"))
		s.requests <- new(pb.LeaseKeepAliveRequest)
		c.start(func() error { return (&leaseService{s: c.server}).LeaseKeepAlive(s) })
		if len(s.responses) != 1 {
			c.Error("the keep-alive waits")
		}
	})
}

// watch opens a stream that asks for a leader, jams its group, and wakes its feed.
func (c *stuckCluster) watch() (*stream[pb.WatchRequest, pb.WatchResponse], <-chan error) {
	s := newStream[pb.WatchRequest, pb.WatchResponse](c.caller(busyGroup, "a"))
	ended := c.start(func() error { return (&watchService{s: c.server}).Watch(s) })
	c.jam()
	c.server.feeds.wake(client.Event{Kind: client.EventReset})
	return s, ended
}

func watchFrom(revision int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a"), StartRevision: revision}}}
}

// Kubernetes lists everything again when its watch ends with "no leader", which would add to an overload.
func TestAWatchOutlastsAnOverload(t *testing.T) {
	for name, test := range map[string]struct {
		request   *pb.WatchRequest
		responses int
	}{
		"only the feed reads":   {new(pb.WatchRequest), 0},
		"it reads the revision": {watchFrom(0), 1},
		"it reads the history":  {watchFrom(1), 2},
	} {
		withPort(t, func(c *stuckCluster) {
			s, ended := c.watch()
			s.requests <- test.request
			c.crawl()
			c.clear()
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

// lockOut takes all rights from the callers.
func (c *stuckCluster) lockOut() {
	c.users.Follow(&shardmap.Map{Access: shardmap.Access{Revision: 1, Users: []shardmap.User{{Name: access.Default, Rules: "off", Revision: 1}}}})
}

func TestRightsCountAfterAWait(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		watch, watchEnded := c.watch()
		watch.requests <- watchFrom(1)
		list := newStream[pb.RangeRequest, pb.RangeStreamResponse](watch.ctx)
		listEnded := c.start(func() error { return (&kvService{s: c.server}).RangeStream(virtual.All(0), list) })
		c.lockOut()
		c.clear()
		if len(watchEnded) == 0 || <-watchEnded == nil || len(watch.responses) != 1 {
			c.Errorf("the watch goes on, or has more than its creation: %d responses", len(watch.responses))
		}
		if err := <-listEnded; err == nil || len(list.responses) != 0 {
			c.Errorf("the range has %d responses, and then %v", len(list.responses), err)
		}
	})
}

func TestAWatchEndsIfItsGroupDoesNotAnswer(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		_, ended := c.watch()
		time.Sleep(6 * time.Second)
		if len(ended) == 0 {
			c.Fatal("the stream goes on")
		}
		if err := <-ended; !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			c.Errorf("the stream has ended with %v", err)
		}
	})
}

func TestARangeThatHasBegunOutlastsAnOverload(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		jammed := make(chan struct{})
		c.change(func() { c.onPage = func() { <-jammed } })
		ended := c.start(func() error { return c.get(c.caller(busyGroup, "a")) })
		c.jam()
		close(jammed) // a waiting put takes the turn of the first page
		c.crawl()
		if len(ended) > 0 {
			c.Fatalf("the range has ended during the overload: %v", <-ended)
		}
		c.clear()
		if err := <-ended; err != nil {
			c.Error(err)
		}
	})
}

func TestASnapshotOutlastsAnOverload(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		s := newStream[pb.SnapshotRequest, pb.SnapshotResponse](c.caller(busyGroup, "a"))
		c.meet(s.ctx)
		c.jam()
		ended := c.start(func() error { return (&maintenanceService{s: c.server}).Snapshot(nil, s) })
		c.crawl()
		c.clear()
		if err := <-ended; err != nil || len(s.responses) == 0 {
			c.Errorf("%d pieces, and then %v", len(s.responses), err)
		}
	})
}

// A snapshot that waited for ever would keep those of other groups from starting.
func TestRetriesEnd(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		c.change(func() { c.refuse = map[string]error{"range": client.ErrBusy} })
		s := newStream[pb.SnapshotRequest, pb.SnapshotResponse](c.caller(busyGroup, "a"))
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

func TestOldSettingsDoIfNewOnesCannotBeRead(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		known := c.caller(busyGroup, "a")
		c.meet(known)
		c.change(func() { c.refuse = map[string]error{"describe": client.ErrNoQuorum} })
		time.Sleep(settingsTTL + time.Second)
		if err := c.get(known); err != nil {
			c.Errorf("with old settings: %v", err)
		}
		if err := c.get(c.caller(busyGroup, "b")); !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			c.Errorf("without any: %v", err)
		}
	})
}
