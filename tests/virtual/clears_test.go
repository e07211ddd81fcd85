package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	etcdclient "github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// clearing is a cluster in which the user batch clears keys.
type clearing struct {
	*nodetest.Cluster
	t     *testing.T
	redis *conn
	kv    *client.Client
	// lastEvent is the newest event that newClears has returned.
	lastEvent uint64
}

func newClearing(t *testing.T, c *nodetest.Cluster, redisNode int) *clearing {
	x := &clearing{Cluster: c, t: t, redis: connTo(c, redisNode)}
	x.do("ACL", "SETUSER", "batch", "on", ">secret", "~*", "&*", "+@all")
	x.do("AUTH", "batch", "secret")
	x.kv = clientWith(t, c, client.Options{User: "batch", Password: "secret"})
	return x
}

func (x *clearing) do(args ...any) {
	x.t.Helper()
	_, err := x.redis.do(args...)
	mustSucceed(x.t, err)
}

// send sends a request to KV.Do at a node, as a program without our client does.
func (x *clearing) send(node int, format string, args ...any) *v1.Response {
	x.t.Helper()
	ctx := metadata.AppendToOutgoingContext(x.t.Context(), wire.LoginUser, "batch", wire.LoginPassword, "secret")
	r, err := v1.NewKVClient(x.Conn(node)).Do(ctx, parseRequest(x.t, format, args...))
	mustSucceed(x.t, err)
	return r
}

// newClears returns the events of the clears since the last call.
func (x *clearing) newClears() []*v1.Event {
	time.Sleep(2 * time.Second)
	var r *v1.ListEventsResponse
	wait.NoError(x.t, func() (err error) {
		r, err = x.ClusterClient(0).ListEvents(x.t.Context(), &v1.ListEventsRequest{After: x.lastEvent})
		return err
	})
	for _, e := range r.Events {
		x.lastEvent = e.Id
	}
	return slices.DeleteFunc(r.Events, func(e *v1.Event) bool { return e.Kind != "clear" })
}

const clearedKeys = 24

func (x *clearing) fillByRedis(prefix string) {
	for i := range clearedKeys {
		x.do("SET", fmt.Sprint(prefix, i), i)
	}
}

// clearWay writes keys, and deletes them. If it returns a time, the data was the same then as before the deletion.
// Otherwise that was clearedKeys keys.
type clearWay struct {
	name, want string
	run        func(x *clearing) (quietAt time.Time)
}

// quietTime returns a time that is far enough from all writes, by any node's clock.
func quietTime() time.Time {
	defer time.Sleep(time.Second)
	time.Sleep(time.Second)
	return time.Now()
}

func byRedis(commands ...[]any) func(*clearing) time.Time {
	return func(x *clearing) (none time.Time) {
		x.fillByRedis("user:")
		for _, args := range commands {
			x.do(args...)
		}
		return none
	}
}

func byEtcd(remove func(x *clearing, kv pb.KVClient) error) func(*clearing) time.Time {
	return func(x *clearing) time.Time {
		kv := pb.NewKVClient(x.ConnWithTLS(x.Etcd(x.redis.node), nil))
		_, err := kv.Put(x.t.Context(), &pb.PutRequest{Key: []byte("/jobs/1")})
		mustSucceed(x.t, err)
		quietAt := quietTime()
		mustSucceed(x.t, remove(x, kv))
		return quietAt
	}
}

func clearWays() []clearWay {
	const flushDB, flushScript = "batch, database 0, all keys", "redis.call([[flush]]..[[db]])"
	deletion := func(key, end string) *pb.RequestOp {
		q := &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: q}}
	}
	return []clearWay{
		{"FLUSHDB", flushDB, byRedis([]any{"FLUSHDB"})},
		{"FLUSHDB again", flushDB, byRedis([]any{"FLUSHDB"})},
		{"FLUSHALL ASYNC", "batch, cluster, all keys of all databases", byRedis([]any{"FLUSHALL", "ASYNC"})},
		{"MULTI", "batch, cluster, all keys of all databases", byRedis([]any{"MULTI"}, []any{"FLUSHALL"}, []any{"EXEC"})},
		{"a script", flushDB, byRedis([]any{"EVAL", flushScript, 1, "user:1"})},
		{"a script of a Go client", flushDB, func(x *clearing) (none time.Time) {
			x.fillByRedis("user:")
			_, err := x.kv.Eval(x.t.Context(), flushScript+";return(1)", []string{"user:2"})
			mustSucceed(x.t, err)
			return none
		}},
		{"a forwarded script", flushDB, func(x *clearing) (none time.Time) {
			x.fillByRedis("user:")
			x.send(x.redis.node, `ops{run{args:["EVAL",%q,"0"]}}`, flushScript)
			return none
		}},
		{"Clear", `batch, database 3, a range of keys: prefix "user:"`, func(x *clearing) (none time.Time) {
			x.do("SELECT", 3)
			x.fillByRedis("user:")
			x.do("SELECT", 0)
			_, err := x.kv.Database(3).Clear(x.t.Context(), client.Prefix("user:"))
			mustSucceed(x.t, err)
			return none
		}},
		{"a clear for each shard", `batch, database 0, a range of keys: prefix "old:"`, func(x *clearing) time.Time {
			x.fillByRedis("old:")
			quietAt := quietTime()
			for i := range clearedKeys {
				shard, group := x.Locate(fmt.Sprint("old:", i))
				x.send(x.Leader(group), `shard:%d group:%d session{client_id:7 birth_ms:%d seq:%d} ops{clear{prefix:"old:"}}`,
					shard, group, quietAt.UnixMilli(), i+1)
			}
			return quietAt
		}},
		{"a forwarded clear", `batch, database 0, a range of keys: prefix "{t}"`, func(x *clearing) (none time.Time) {
			x.fillByRedis("{t}")
			x.send(x.redis.node, `ops{clear{prefix:"refused, because it has no tag"}}`)
			x.send(x.redis.node, `ops{clear{prefix:"{t}"}}`)
			return none
		}},
		{"etcd", `default, virtual etcd, a range of keys: etcd "default", prefix "/jobs/"`, byEtcd(func(x *clearing, kv pb.KVClient) error {
			_, err := kv.DeleteRange(x.t.Context(), deletion("/jobs/", "/jobs0").GetRequestDeleteRange())
			return err
		})},
		{"a transaction of etcd", `default, virtual etcd, a range of keys: etcd "default", from "/j"`, byEtcd(func(x *clearing, kv pb.KVClient) error {
			_, err := kv.Txn(x.t.Context(), &pb.TxnRequest{
				Success: []*pb.RequestOp{deletion("/empty/", "/empty0"), deletion("/single", ""), deletion("/j", "\x00")},
				Failure: []*pb.RequestOp{deletion("/a", "/z")},
			})
			return err
		})},
		{"a whole etcd", `batch, virtual etcd, a whole etcd: etcd "default"`, byEtcd(func(x *clearing, _ pb.KVClient) error {
			_, err := etcdclient.Call(x.t.Context(), etcdclient.Etcd{Cluster: x.kv, Name: store.Default}, store.Drop, new(store.Nothing))
			return err
		})},
	}
}

// TestEachClearHasOneEventWithATimeToRestore deletes keys in each way, right after it has written them. The clocks of the
// groups differ by much more than a request takes. The archive must have all keys at the time of the event.
func TestEachClearHasOneEventWithATimeToRestore(t *testing.T) {
	t.Parallel()
	for redisNode := range nodes {
		t.Run(fmt.Sprint("at node ", redisNode), func(t *testing.T) {
			t.Parallel()
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Adjust = func(i int, o *node.Options) {
					o.EtcdListen = c.Etcd(i)
					o.Clock = func() time.Time { return time.Now().Add(time.Duration(i-1) * 200 * time.Millisecond) }
				}
				c.Bootstrap(nodes, cluster.Shape{Shards: 8, Groups: 3, Replicas: 1})
				r := &regions{t: t, dir: t.TempDir()}
				r.startArchive(c)
				x := newClearing(t, c, redisNode)
				for _, way := range clearWays() {
					quietAt := way.run(x)
					events := x.newClears()
					if len(events) != 1 {
						t.Fatalf("%s: got the events %v, want one", way.name, events)
					}
					e := events[0]
					got, _, _ := strings.Cut(strings.Join([]string{e.User, e.Subject, report.ReasonText(e)}, ", "), "; last request")
					if got != way.want || e.Host == "" || slices.ContainsFunc(c.Nodes, func(n *cluster.Node) bool { return n.Host == e.Host }) {
						t.Errorf("%s: got %q from %q, want %q from the client's host", way.name, got, e.Host, way.want)
					}
					at, err := time.Parse(time.RFC3339, e.Time)
					mustSucceed(t, err)
					if !quietAt.IsZero() {
						if got, want := r.contentsAt(at), r.contentsAt(quietAt); got != want {
							t.Errorf("%s: at %s the archive has %+v, want %+v", way.name, e.Time, got, want)
						}
					} else if got := r.contentsAt(at).Keys; got != clearedKeys {
						t.Errorf("%s: at %s the archive has %d keys, want %d", way.name, e.Time, got, clearedKeys)
					}
				}
			})
		})
	}
}

// contentsAt counts what flotilla backup restore --at would restore.
func (r *regions) contentsAt(at time.Time) backup.Contents {
	ctx, repo := r.t.Context(), r.repo()
	var plan *backup.Plan
	wait.NoError(r.t, func() error {
		records, err := backup.LoadRecords(ctx, repo)
		if err == nil {
			plan, _, err = backup.PlanForWallTime(records, at.UnixMilli(), 0 /* occurrence */)
		}
		return err
	})
	rebuilt, err := backup.Rebuild(ctx, repo, "test", plan, r.t.TempDir(), nil /* progress */)
	mustSucceed(r.t, err)
	defer rebuilt.Close()
	contents, err := rebuilt.CountContents(ctx, nil /* progress */)
	mustSucceed(r.t, err)
	return contents
}

// TestAClearDoesNotWaitForTheConfigGroup clears keys while the config group is down. The event must appear later, with
// the time of the clear.
func TestAClearDoesNotWaitForTheConfigGroup(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: 8, Groups: 3, Replicas: 1})
		configNode := c.Leader(1)
		prefix := "{0}"
		for i := 1; c.LeaderOf(prefix) == configNode; i++ {
			prefix = fmt.Sprintf("{%d}", i)
		}
		x := newClearing(t, c, c.LeaderOf(prefix))
		_, err := x.kv.Put(t.Context(), prefix, nil)
		mustSucceed(t, err)
		for i := range nodes {
			if i != x.redis.node {
				c.Kill(i)
			}
		}
		began := time.Now()
		n, err := x.kv.Clear(t.Context(), client.Prefix(prefix))
		if took := time.Since(began); n != 1 || err != nil || took > 100*time.Millisecond {
			t.Fatalf("Clear returned %d, %v after %v", n, err, took)
		}
		time.Sleep(2 * time.Minute)
		for i := range nodes {
			if i != x.redis.node {
				c.Start(i)
			}
		}
		var events []*v1.Event
		wait.For(t, "the event", func() bool { events = x.newClears(); return len(events) > 0 })
		if at, _ := time.Parse(time.RFC3339, events[0].Time); len(events) != 1 || at.Sub(began).Abs() > 100*time.Millisecond {
			t.Errorf("got %v, want one event at %v", events, began)
		}
	})
}
