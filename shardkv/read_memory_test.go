package shardkv

import (
	"bytes"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// largeReads stores large values, and returns one request of each kind that reads them.
func (b *memoryTestServer) largeReads() map[string]*flotillav1.Request {
	b.wantCode(b.do(newRequest(wirePut(keyIn(0), largeValue))), flotillav1.Code_OK)
	pagedKey := "{" + keyIn(0) + "}paged"
	b.wantCode(b.do(newRequest(wirePut(pagedKey, strings.Repeat("x", limits.ValueBytesMax+1)))), flotillav1.Code_OK)
	get, multiShardRead := wireGet(keyIn(0)), newRequest()
	multiShardRead.Shard = 1
	multiShardRead.Txn = &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{
		{Shard: 0, Ops: []*flotillav1.Op{get, get, get}}, {Shard: 1, Ops: []*flotillav1.Op{wireGet(keyIn(1))}},
	}}
	return map[string]*flotillav1.Request{
		"get": newRequest(get), "gets": newRequest(get, get, get, get), "paged": newRequest(wireGet(pagedKey)), "parts": multiShardRead,
		"scan":    newRequest(&flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: new(flotillav1.Scan)}}),
		"command": redisReadRequest("get"),
	}
}

// TestAnAnswerNeedsRoom checks that a read is refused if its response exceeds Request.reply_bytes. While memory is
// full, a client's read waits, and a read from another node does not.
func TestAnAnswerNeedsRoom(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		for name, q := range b.largeReads() {
			t.Log(name)
			wantBytes := requests.ResponseBytes(b.wantCode(b.do(q), flotillav1.Code_OK))
			wantFullResponse := func(r *flotillav1.Response) {
				t.Helper()
				if got := requests.ResponseBytes(b.wantCode(r, flotillav1.Code_OK)); got != wantBytes {
					t.Errorf("the answer has %d bytes, want %d", got, wantBytes)
				}
			}
			freeMemory := b.fillMemory()
			q.Owner = 7
			q.ReplyBytes = 1000
			q.ReplyBytes = b.wantCode(b.do(q), flotillav1.Code_BUSY).NeedBytes
			if q.ReplyBytes == 0 {
				t.Error("the refusal does not say how much room is needed")
			}
			// A request from another node does not wait for memory.
			wantFullResponse(b.do(q))

			clientResponse := b.submit(b.connect(), q)
			if len(clientResponse) > 0 {
				t.Error("a client got its answer without memory")
			}
			freeMemory()
			wantFullResponse(<-clientResponse)
		}
	})
}

func TestAFrameLeavesOutWhatDoesNotFit(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		b.do(newRequest(wirePut(keyIn(0), largeValue)))
		q := newRequest()
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{Shard: 1}, wireGet(keyIn(1)))
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{}, wireGet(keyIn(0)))
		defer b.fillMemory()()
		smallAnswer, rest, _ := frame.CutAnswer(b.wantCode(<-b.submit(b.connect(), q), flotillav1.Code_OK).Frame)
		if largeAnswer, _, ok := frame.CutAnswer(rest); len(smallAnswer) == 0 || len(largeAnswer) > 0 || !ok {
			t.Errorf("the answers have %d and %d bytes, want the small one and a refusal of the large one", len(smallAnswer), len(largeAnswer))
		}
	})
}

func TestALeaderLowOnMemoryRefusesLargeForwardedRequests(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		b.heap.Store(memoryLimit)
		for _, q := range []*flotillav1.Request{newRequest(wirePut(keyIn(0), largeValue)), newRequest(wireGet(keyIn(0)))} {
			// A request without an owner counts as the other node's own work.
			b.wantCode(b.do(q), flotillav1.Code_OK)
			q.Owner = 7
			b.wantCode(b.do(q), flotillav1.Code_BUSY)
		}
		smallWrite := newRequest(wirePut(keyIn(0), "v"))
		smallWrite.Owner = 7
		b.wantCode(b.do(smallWrite), flotillav1.Code_OK)
	})
}

func TestReadingALargeStringWaitsForAProcessor(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		q := b.largeReads()["paged"]
		q.Owner = 7
		endTurn, err := b.connect().Turn(t.Context())
		b.must(err)
		directReply, forwardedReply := b.submit(b.connect(), q), b.submit(nil, q)
		if len(directReply)+len(forwardedReply) > 0 {
			t.Error("the string was assembled without waiting for a processor")
		}
		endTurn()
		b.wantCode(<-directReply, flotillav1.Code_OK)
		b.wantCode(<-forwardedReply, flotillav1.Code_OK)
	})
}

// TestReadsInAFrameDoNotBuildOnEachOther checks that all commands of a frame that search a long list are refused. A
// later command must not get further because the earlier ones have cached some of the list's pages.
func TestReadsInAFrameDoNotBuildOnEachOther(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		areAllRefused := func() bool {
			q := newRequest()
			for range 50 {
				q.Frame = wire.AppendCommand(q.Frame, frame.Head{Kind: frame.Programs}, redisReadRequest("lpos", "missing").Ops...)
			}
			return bytes.Equal(b.wantCode(b.do(q), flotillav1.Code_OK).Frame, frame.Refusals(50))
		}
		b.pushElements(10)
		if areAllRefused() {
			t.Fatal("the commands are refused even for a short list")
		}
		b.pushElements(1000)
		if !areAllRefused() {
			t.Error("a command in the frame has read the whole list instead of being refused")
		}
	})
}
