package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/requests"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestRequestsCountWhereClientsAsk checks that a request is not counted again when a node
// forwards it.
func TestRequestsCountWhereClientsAsk(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		counts := func() (redis, grpc requests.Counts) {
			for _, n := range nodes {
				redis = redis.Plus(n.servers.resp.Requests())
				grpc = grpc.Plus(n.servers.calls.counts())
			}
			return redis, grpc
		}
		const perKind = 20
		conn, err := cl.Dial(t.Context(), "tcp", nodes[0].Addresses().RESP)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// The keys cover all groups, so most requests go to other nodes.
		for i := range perKind {
			fmt.Fprintf(conn, "SET redis%d v\r\n", i)
		}
		c := nodes[0].client()
		for i := range perKind {
			if _, err := c.Put(t.Context(), fmt.Sprint("grpc", i), []byte("v")); err != nil {
				t.Fatal(err)
			}
			if _, err := c.Get(t.Context(), fmt.Sprint("grpc", i)); err != nil {
				t.Fatal(err)
			}
		}
		wait.For(t, "the writes at both ports count once", func() bool {
			redis, grpc := counts()
			return redis[requests.Write].All() == perKind && grpc[requests.Write].All() == perKind && grpc[requests.Read].All() == perKind
		})
		if _, page := nodes[0].get("/metrics"); !strings.Contains(page, fmt.Sprintf(`flotilla_client_request_seconds_count{kind="write",protocol="redis"} %d`, perKind)) || strings.Contains(page, "redis1") {
			t.Errorf("the metrics have no count of writes, or names of keys")
		}
	})
}

// TestStatusHasRecentRequests checks that the status from any node has the recent request counts and the slow
// requests of all nodes.
func TestStatusHasRecentRequests(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		c := nodes[0].client()
		if _, err := c.Put(t.Context(), "k", []byte("v")); err != nil {
			t.Fatal(err)
		}
		slow := &flotillav1.SlowRequest{Command: "put"}
		nodes[1].servers.calls.slow.Add(slow)
		// Requests are counted in samples of ten seconds each.
		wait.For(t, "a sample has the write", func() bool {
			s, err := nodes[2].ctrl.GetStatus(t.Context(), &flotillav1.GetStatusRequest{RequestsAfterMs: 1, Slow: true})
			if err != nil {
				t.Fatal(err)
			}
			listed := slices.ContainsFunc(s.Slow, func(r *flotillav1.SlowRequest) bool { return r.Command == "put" && r.NodeId != 0 })
			return listed && slices.ContainsFunc(s.Requests, func(r *flotillav1.Requests) bool { return r.Writes == 1 && r.EndMs%10_000 == 0 })
		})
	})
}

// BenchmarkClientCalls measures the cost of the metrics for one request at the gRPC port.
func BenchmarkClientCalls(b *testing.B) {
	const batch = 100
	c := &clientCalls{totals: new(grpcCalls), unanswered: make(map[uint64]openCall)}
	requests, responses := make([]*flotillav1.Request, batch), make([]*flotillav1.Response, batch)
	for i := range batch {
		get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("key:000000000123")}}}
		requests[i] = &flotillav1.Request{Id: uint64(i), Ops: []*flotillav1.Op{get}}
		responses[i] = &flotillav1.Response{Id: uint64(i)}
	}
	b.ReportAllocs()
	for i := 0; i < b.N; i += batch {
		c.recordRequests(time.Now(), requests)
		c.recordResponses(time.Now(), responses)
	}
}

// A frame is one request that carries many small commands.
func TestTheCommandsOfAFrameAreCounted(t *testing.T) {
	c := &clientCalls{totals: new(grpcCalls), unanswered: make(map[uint64]openCall)}
	q, r, okResult := &flotillav1.Request{Id: 1}, &flotillav1.Response{Id: 1, Frame: frame.Refusals(1)}, frame.Result{}
	put := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}}
	for range 3 {
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{Kind: frame.Writes}, put)
	}
	for range 2 {
		r.Frame = frame.EndAnswer(okResult.Append(frame.BeginAnswer(r.Frame)), len(r.Frame))
	}
	c.recordRequests(time.Now(), []*flotillav1.Request{q})
	c.recordResponses(time.Now(), []*flotillav1.Response{r})
	if n := c.totals.byKind[requests.Write].Count(); n.All() != 2 {
		t.Errorf("two of three writes were carried out, and the count is %+v", n)
	}
}

// TestBucketsAreTheSame checks that the latency buckets of package requests match those of
// the other metrics.
func TestBucketsAreTheSame(t *testing.T) {
	bounds := latencyBuckets()
	for i, bound := range bounds {
		var c requests.Counter
		c.Add(time.Duration(bound*float64(time.Second)), 1 /* requests */, 0 /* invalid */, 0 /* failed */)
		if n := c.Count(); n.Latencies[i] != 1 {
			t.Errorf("%v s are not in bucket %d, but in %v", bound, i, n.Latencies)
		}
	}
	if n := new(requests.Count); len(n.Latencies) != len(bounds)+1 {
		t.Errorf("%d buckets for %d bounds", len(n.Latencies), len(bounds))
	}
}

// TestDescribe checks that describe copes with any request, including malformed ones.
func TestDescribe(t *testing.T) {
	run := func(keys []uint32, args ...string) *flotillav1.Op {
		r := &flotillav1.Run{Keys: keys}
		for _, a := range args {
			r.Args = append(r.Args, []byte(a))
		}
		return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: r}}
	}
	get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("k")}}}
	put := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}}
	for _, c := range []struct {
		ops  []*flotillav1.Op
		want string // This is the kind, the command and the key, separated by spaces.
	}{
		{nil, "other outcome "},
		{[]*flotillav1.Op{{}}, "write other "},
		{[]*flotillav1.Op{get}, "read get k"},
		{[]*flotillav1.Op{get, put}, "write get k"},
		{[]*flotillav1.Op{run(nil)}, "write unknown "},
		{[]*flotillav1.Op{run([]uint32{1 << 31}, "FOO")}, "write unknown "},
		{[]*flotillav1.Op{run([]uint32{3}, "EVAL", "return 1", "1", "k")}, "script eval k"},
	} {
		kind, command, key := describe(&flotillav1.Request{Ops: c.ops})
		if got := fmt.Sprintf("%v %s %s", kind, command, key); got != c.want {
			t.Errorf("%v is %q, want %q", c.ops, got, c.want)
		}
	}
}

// TestGroupsWithoutMajority checks that the remaining nodes count the groups that cannot
// serve.
func TestGroupsWithoutMajority(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		value := func(name string) string {
			_, page := nodes[0].get("/metrics")
			lines := strings.Split(page, "\n")
			i := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, name+" ") })
			return strings.TrimPrefix(lines[max(i, 0)], name+" ")
		}
		if value("flotilla_groups_without_quorum") != "0" || value("flotilla_groups_without_leader") != "0" {
			t.Error("a healthy cluster has groups without a majority or leader")
		}
		nodes[1].stop()
		nodes[2].stop()
		groups := value("flotilla_groups")
		wait.For(t, "all groups are without a majority", func() bool {
			return value("flotilla_groups_without_quorum") == groups && value("flotilla_groups_without_leader") == groups
		})
	})
}
