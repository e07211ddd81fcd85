package shardkv

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// forwardWith makes the server forward requests to a function. The result starts a call of KV.Do without a group.
func (b *memoryTestServer) forwardWith(forward func(context.Context, *flotillav1.Request) *flotillav1.Response) func(*flotillav1.Op) <-chan *flotillav1.Response {
	b.server.options.Forward = forward
	conn, err := grpc.NewClient("passthrough:///"+nodeIP+":1", b.openPort(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	b.must(err)
	b.Cleanup(func() { conn.Close() })
	return func(op *flotillav1.Op) <-chan *flotillav1.Response {
		done := make(chan *flotillav1.Response, 1)
		go func() {
			r, err := flotillav1.NewKVClient(conn).Do(b.Context(), &flotillav1.Request{Owner: 4711, Ops: []*flotillav1.Op{op}})
			if err != nil {
				b.Error(err)
			}
			done <- r
		}()
		time.Sleep(100 * time.Millisecond)
		return done
	}
}

func TestALargeResponseToAForwardedRequestWaitsForMemory(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		do := b.forwardWith(func(ctx context.Context, q *flotillav1.Request) *flotillav1.Response {
			if q.Owner != uint64(admit.OwnerOf(ctx).Tag()) {
				t.Errorf("the request is charged to %x instead of its caller", q.Owner)
			}
			if q.ReplyBytes < uint64(len(largeValue)) {
				return refuseOversizedReply(len(largeValue))
			}
			if reserved := b.gate.Stats().Promised; reserved < len(largeValue) {
				t.Errorf("only %d bytes are reserved for the response", reserved)
			}
			return &flotillav1.Response{Results: []*flotillav1.Result{{Value: []byte(largeValue)}}}
		})
		for _, op := range []*flotillav1.Op{wirePut("k", "v"), scanOp(new(flotillav1.Scan))} {
			b.wantCode(<-do(op), flotillav1.Code_OK)
			free := b.fillMemory()
			done := do(op)
			if len(done) > 0 {
				t.Fatalf("%v was answered although the memory is full", op)
			}
			free()
			b.wantCode(<-done, flotillav1.Code_OK)

			free = b.fillMemory()
			b.wantCode(<-do(op), flotillav1.Code_BUSY)
			free()
		}
	})
}

func TestLargeForwardedWritesKeepTheirMemoryAndTakeTurns(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		var inProgress atomic.Int64
		proceed := make(chan struct{})
		do := b.forwardWith(func(context.Context, *flotillav1.Request) *flotillav1.Response {
			inProgress.Add(1)
			<-proceed
			return new(flotillav1.Response)
		})
		value := strings.Repeat("x", admit.WindowBytes/2+1)
		first, second := do(wirePut("k", value)), do(wirePut("k", value))
		time.Sleep(time.Second)
		if n, reserved := inProgress.Load(), b.gate.Stats().Promised; n != 1 || reserved < 2*len(value) {
			t.Errorf("%d writes are in progress with %d reserved bytes, want 1 write, and the memory of both", n, reserved)
		}
		close(proceed)
		b.wantCode(<-first, flotillav1.Code_OK)
		b.wantCode(<-second, flotillav1.Code_OK)
	})
}

// TestACommandRunsInAShardThatTheMapShowsElsewhere matters for a forwarded write, whose session cannot follow ELSEWHERE.
func TestACommandRunsInAShardThatTheMapShowsElsewhere(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newTestServer(t, testGroup, nil, func(o *Options) {
			o.Owner = func(shardmap.ShardID) raft.GroupID { return testGroup + 1 }
		})
		defer b.server.Close()
		b.assignShards(0, 1)
		b.level.Store(protocol.Highest)
		time.Sleep(time.Second)
		q := newRequest(wireRun("rpush", keyIn(0), "x"))
		q.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1}
		b.wantCode(b.do(q), flotillav1.Code_OK)
	})
}

// TestAFilteredScanDoesNotChangeItsForwardedSteps matters because a connection may still be encoding an earlier attempt.
func TestAFilteredScanDoesNotChangeItsForwardedSteps(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		w.setUser("on", "+@all", "~{t}*x")
		var sent, copies []*flotillav1.Op
		w.home.server.options.Forward = func(_ context.Context, q *flotillav1.Request) *flotillav1.Response {
			sent = append(sent, q.Ops[0])
			copies = append(copies, proto.CloneOf(q.Ops[0]))
			result := new(flotillav1.Result)
			if len(sent) == 1 {
				result.Next = []byte("{t}m")
			}
			return &flotillav1.Response{Results: []*flotillav1.Result{result}}
		}
		q := &flotillav1.Request{Ops: []*flotillav1.Op{scanOp(&flotillav1.Scan{Prefix: []byte("{t}")})}}
		if r, err := w.home.server.Do(w.callerContext(), q); err != nil || r.Code != flotillav1.Code_OK || len(sent) != 2 {
			t.Fatalf("got %v, %v after %d steps, want OK after 2", r, err, len(sent))
		}
		if !proto.Equal(sent[0], copies[0]) {
			t.Errorf("the first step has changed from %v to %v", copies[0], sent[0])
		}
	})
}

func TestCommandsThatUndoTheirRequest(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		command := func(run *flotillav1.Run, args ...string) *flotillav1.Op {
			for _, arg := range args {
				run.Args = append(run.Args, []byte(arg))
			}
			return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}
		}
		set := func(run *flotillav1.Run) *flotillav1.Op {
			run.Keys = []uint32{1}
			return command(run, "SET", keyIn(0), "v")
		}
		wantRefusal := func(reason string, ops ...*flotillav1.Op) {
			t.Helper()
			if r := b.wantCode(b.do(newRequest(ops...)), flotillav1.Code_INVALID); !strings.Contains(r.Message, reason) {
				t.Errorf("the refusal is %q, want %q in it", r.Message, reason)
			}
		}
		wantRefusal("SHA-256", set(&flotillav1.Run{ReplyDigest: make([]byte, 31)}))
		wantRefusal("all commands", set(&flotillav1.Run{DryRun: true}), set(new(flotillav1.Run)))
		wantRefusal("all commands", set(new(flotillav1.Run)), set(&flotillav1.Run{DryRun: true}))
		wantRefusal("dry run cannot", command(&flotillav1.Run{DryRun: true}, "PUBLISH", "channel", "message"))
		wantRefusal("PUBLISH cannot", command(&flotillav1.Run{ReplyDigest: make([]byte, 32)}, "PUBLISH", "channel", "message"))

		failing := newRequest(set(new(flotillav1.Run)), command(&flotillav1.Run{MustSucceed: true}, "INCR", keyIn(0)), set(new(flotillav1.Run)))
		failing.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1}
		for attempt := range 2 {
			if r := b.wantCode(b.do(failing), flotillav1.Code_OK); r.Compared || len(r.Results) != 2 || r.Replayed != (attempt > 0) {
				t.Errorf("attempt %d: got %v, want the results up to the error, and the same again from the record", attempt, r)
			}
		}
		if r := b.do(newRequest(scanOp(new(flotillav1.Scan)))); r.Results[0].Count != 0 {
			t.Errorf("a request has left %v", r.Results[0])
		}
	})
}
