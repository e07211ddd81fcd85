package etcdport

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

const largeBytes = 1 << 20

// withLargeValues makes a range return the given number of pages, each with one large value. A transaction returns
// one such page. The returned counter counts the pages that were read.
func (c *fakeCluster) withLargeValues(pages byte) *atomic.Int64 {
	pageReads, value := new(atomic.Int64), make([]byte, largeBytes)
	page := func(n byte) *pb.RangeResponse {
		pageReads.Add(1)
		return &pb.RangeResponse{Header: store.Header(1, 2), More: n < pages, Kvs: []*mvccpb.KeyValue{{Key: []byte{n}, Value: value}}}
	}
	c.intercept = func(op string, request []byte) (reply.Reply, bool) {
		var args [][]byte
		switch q := new(pb.RangeRequest); {
		case op == "range" && proto.Unmarshal(request, q) == nil:
			args, _ = encode(page(q.Key[0] + 1))
		case strings.HasSuffix(op, "txn"):
			args, _ = encode(&pb.TxnResponse{Responses: []*pb.ResponseOp{{Response: &pb.ResponseOp_ResponseRange{ResponseRange: page(1)}}}})
		default:
			return reply.Reply{}, false
		}
		return reply.Bulk(args[3]), true
	}
	return pageReads
}

const allAsJSON = `{"key":"AA==","range_end":"AA=="}`

// begin sends a request over a new connection, and does not read the response.
func (c *fakeCluster) begin(ctx context.Context, method string, q proto.Message) grpc.ClientStream {
	s, err := c.dial(0 /* pause */).NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil || s.SendMsg(q) != nil {
		c.Fatal("cannot start the call: ", err)
	}
	time.Sleep(time.Second)
	return s
}

func (c *fakeCluster) expectGate(stage string, waiters, reservedBytes int) {
	c.Helper()
	synctest.Wait()
	if s := c.gate.Stats(); s.MemoryWaiters != waiters || s.Promised != reservedBytes {
		c.Errorf("%s: got %d waiters and %d reserved bytes, want %d and %d", stage, s.MemoryWaiters, s.Promised, waiters, reservedBytes)
	}
}

func putAndRange(q *pb.RangeRequest) *pb.TxnRequest {
	return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: new(pb.PutRequest)}}, rangeOp(q)}}
}

func TestALargeReplyWaitsForMemory(t *testing.T) {
	for name, test := range map[string]struct {
		method   string
		q, reply proto.Message
	}{
		"range":       {pb.KV_Range_FullMethodName, virtual.RangeAll(0), new(pb.RangeResponse)},
		"stream":      {pb.KV_RangeStream_FullMethodName, virtual.RangeAll(0), new(pb.RangeStreamResponse)},
		"hash":        {pb.Maintenance_HashKV_FullMethodName, new(pb.HashKVRequest), new(pb.HashKVResponse)},
		"transaction": {pb.KV_Txn_FullMethodName, &pb.TxnRequest{Success: []*pb.RequestOp{rangeOp(virtual.RangeAll(0))}}, new(pb.TxnResponse)},
		"write":       {pb.KV_Txn_FullMethodName, putAndRange(virtual.RangeAll(0)), new(pb.TxnResponse)},
	} {
		// Only the leader can drop the reply to a write, because a write cannot simply run again. So that case is not
		// tried with a leader that ignores size limits.
		for _, ignoresLimit := range []bool{false, name != "write"} {
			withPort(t, func(c *fakeCluster) {
				c.ignoresReplyBytes = ignoresLimit
				c.withLargeValues(2 /* pages */)
				c.heap.Store(fullHeap)
				s := c.begin(c.Context(), test.method, test.q)
				c.expectGate(name+" at a full node", 1 /* waiters */, 0 /* reservedBytes */)
				c.heap.Store(0)
				time.Sleep(time.Second)
				c.expectGate(name+" before the client reads", 0 /* waiters */, 0 /* reservedBytes */)
				if err := s.RecvMsg(test.reply); err != nil {
					c.Errorf("%s: %v", name, err)
				}
			})
		}
	}
}

func TestANodeWithFreeMemoryReadsEachPageOnce(t *testing.T) {
	withPortOf(t, 128<<20, func(c *fakeCluster) {
		pageReads := c.withLargeValues(3 /* pages */)
		for range 2 {
			if _, err := pb.NewKVClient(c.dial(0 /* pause */)).Range(c.Context(), virtual.RangeAll(0)); err != nil || pageReads.Swap(0) != 3 {
				c.Errorf("want three page reads and no error, got error %v", err)
			}
		}
	})
}

// Five calls list the same range at a full node. Only the first may read a page. The others must take the size from it.
func TestOnlyOneOfACrowdReadsToLearnTheSize(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		pageReads := c.withLargeValues(1 /* pages */)
		originalIntercept := c.intercept
		c.intercept = func(op string, request []byte) (reply.Reply, bool) {
			time.Sleep(sizeWaitMax / 10)
			return originalIntercept(op, request)
		}
		c.heap.Store(fullHeap)
		for range 5 {
			c.start(func() error { return c.get(admit.WithOwner(c.callContext(idleGroup, "a"), c.gate.ByTag(1))) })
			time.Sleep(time.Millisecond)
		}
		time.Sleep(sizeWaitMax / 2)
		c.expectGate("at a full node", 5 /* waiters */, 0 /* reservedBytes */)
		if pageReads.Load() != 1 {
			c.Errorf("%d pages were read, want 1", pageReads.Load())
		}
	})
}

func TestARangeThatOutgrowsItsMemoryStartsOver(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		c.withLargeValues(4 /* pages */)
		otherReservation := c.leaveFree(8 * largeBytes)
		reserved := c.gate.Stats().Promised
		s := c.begin(c.Context(), pb.KV_Range_FullMethodName, virtual.RangeAll(0))
		c.expectGate("after two pages", 1 /* waiters */, reserved)
		otherReservation.End()
		a := new(pb.RangeResponse)
		if err := s.RecvMsg(a); err != nil || len(a.Kvs) != 4 || a.More {
			c.Errorf("the range returned %d keys and the error %v, want all 4 keys", len(a.Kvs), err)
		}
	})
}

func TestARangeBeyondTheLimitIsRefused(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		c.withLargeValues(1 /* pages */)
		c.server.replyLimit.Store(2 * largeBytes)
		c.cacheSettings(c.callContext(idleGroup, "a"))
		if err := c.post("kv/range", allAsJSON); !strings.Contains(fmt.Sprint(err), "too large") {
			c.Errorf("a JSON range beyond the limit returned %v, want it refused as too large", err)
		}
	})
	withPortOf(t, 8<<20, func(c *fakeCluster) {
		c.withLargeValues(4 /* pages */)
		if _, err := pb.NewKVClient(c.dial(0 /* pause */)).Range(c.Context(), virtual.RangeAll(0)); status.Code(err) != codes.ResourceExhausted {
			c.Errorf("a range at a node with 8 MiB returned %v, want ResourceExhausted", err)
		}
	})
}

func TestNothingIsReadForACallerThatHasGone(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		pageReads := c.withLargeValues(2 /* pages */)
		c.heap.Store(fullHeap)
		ctx, cancel := context.WithCancel(c.Context())
		c.begin(ctx, pb.KV_Range_FullMethodName, virtual.RangeAll(0))
		cancel()
		time.Sleep(time.Second)
		c.heap.Store(0)
		time.Sleep(time.Second)
		if pageReads.Load() != 1 {
			c.Errorf("%d pages were read, want 1", pageReads.Load())
		}
	})
}

func TestLargeWritesGoToTheLeaderFewAtATime(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		for _, bytes := range []int{1400e3, 1400e3, 1400e3, 1} {
			c.begin(c.Context(), pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, bytes)})
		}
		// The leader first gets two large writes and the small one, which overtakes the third large one. That one follows
		// when the others are done.
		for _, want := range []int{3, 1} {
			var puts []func()
			c.locked(func() { puts, c.puts = c.puts, nil })
			if len(puts) != want {
				c.Errorf("the leader has %d writes, want %d", len(puts), want)
			}
			for _, respond := range puts {
				respond()
			}
			time.Sleep(time.Second)
		}
	})
}

func TestOnlyStalledReadersAreDisconnected(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		// The response must be larger than the network's buffers.
		c.withLargeValues(6 /* pages */)
		c.begin(c.Context(), pb.KV_Range_FullMethodName, virtual.RangeAll(0))
		stalledResponse, err := c.beginPost("kv/range", allAsJSON)
		if err != nil {
			c.Fatal(err)
		}
		defer stalledResponse.Body.Close()
		slowClient := pb.NewKVClient(c.dial(time.Second / 10))
		ended := c.start(func() error {
			_, err := slowClient.Range(c.Context(), virtual.RangeAll(0))
			return err
		})
		time.Sleep(time.Second)
		c.expectGate("while clients read", 0 /* waiters */, 0 /* reservedBytes */)
		c.heap.Store(fullHeap)
		c.begin(c.Context(), pb.KV_Range_FullMethodName, virtual.RangeAll(0))
		time.Sleep(admit.StallTime)
		if evictions, err := c.gate.Stats().Evictions, <-ended; evictions != 2 || err != nil {
			c.Errorf("%d clients were disconnected, and the slow one got the error %v; want 2 and no error", evictions, err)
		}
	})
}

func TestALargeRequestInJSONWaitsForMemory(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		put := func() error { return c.post("kv/put", `{"value":"`+strings.Repeat("A", 4*admit.AllowanceMax)+`"}`) }
		for _, heap := range []int64{testMemory, fullHeap} {
			c.heap.Store(heap)
			result := c.start(put)
			if c.completePut() {
				c.Errorf("a put has run with a heap of %d bytes", heap)
			}
			if text := fmt.Sprint(<-result); !strings.HasPrefix(text, "503") || !strings.Contains(text, "had no effect") {
				c.Errorf("with a heap of %d bytes a put returned %s, want status 503 and no effect", heap, text)
			}
		}
		c.heap.Store(0)
		otherReservation := c.leaveFree(0)
		ended := c.start(put)
		time.Sleep(2 * bodyTimeout)
		otherReservation.End()
		c.completeAll()
		if err := <-ended; err != nil {
			c.Errorf("a put that waited long for memory failed: %v", err)
		}
	})
}

func TestSlowRequestsInJSONDoNotHoldUpOthers(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		const declaredBytes = 2 << 20
		for range testMemory / declaredBytes / admit.RequestCopies {
			conn, err := c.host.DialContext(c.Context(), "tcp", portAddr)
			if err != nil {
				c.Fatal(err)
			}
			defer conn.Close()
			fmt.Fprintf(conn, "POST /v3/kv/put HTTP/1.1\r\nHost: a.etcd.test\r\nContent-Length: %d\r\n\r\n{\"value\":\"%s",
				declaredBytes, strings.Repeat("A", 100<<10))
		}
		time.Sleep(time.Second)
		ended := c.start(func() error { return c.post("kv/put", `{"value":"`+strings.Repeat("A", 100<<10)+`"}`) })
		time.Sleep(time.Second)
		if waiters := c.gate.Stats().MemoryWaiters; waiters > 0 {
			c.Errorf("%d requests wait for memory", waiters)
		}
		c.completeAll()
		if err := <-ended; err != nil {
			c.Error(err)
		}
	})
}
