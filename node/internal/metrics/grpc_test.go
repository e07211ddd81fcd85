package metrics

import (
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// BenchmarkClientCalls measures the cost of the metrics for one request at the gRPC port.
func BenchmarkClientCalls(b *testing.B) {
	const batch = 100
	c := &clientCalls{totals: new(GRPCCalls), unanswered: make(map[uint64]openCall)}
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
	c := &clientCalls{totals: new(GRPCCalls), unanswered: make(map[uint64]openCall)}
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
	if n := c.totals.byKind[requeststats.Write].Count(); n.All() != 2 {
		t.Errorf("two of three writes were carried out, and the count is %+v", n)
	}
}

// TestBucketsAreTheSame checks that the latency buckets of package requests match those of
// the other metrics.
func TestBucketsAreTheSame(t *testing.T) {
	bounds := latencyBuckets()
	for i, bound := range bounds {
		var c requeststats.Counter
		c.Add(time.Duration(bound*float64(time.Second)), 1 /* requests */, 0 /* invalid */, 0 /* failed */)
		if n := c.Count(); n.Latencies[i] != 1 {
			t.Errorf("%v s are not in bucket %d, but in %v", bound, i, n.Latencies)
		}
	}
	if n := new(requeststats.Count); len(n.Latencies) != len(bounds)+1 {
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

func TestProbesAreNotCounted(t *testing.T) {
	c := &clientCalls{totals: new(GRPCCalls), unanswered: make(map[uint64]openCall)}
	c.recordRequests(time.Now(), []*flotillav1.Request{wire.LeaderProbe(0), {Id: 1}, {Id: 2, Ops: []*flotillav1.Op{{}}}})
	if _, ok := c.unanswered[2]; !ok || len(c.unanswered) != 1 {
		t.Errorf("the open calls are %v, want only the one with an operation", c.unanswered)
	}
}
