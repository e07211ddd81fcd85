package shardkv

import (
	"bytes"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// largeReads stores large values, and returns one request of each kind that reads them.
func (b *memoryBench) largeReads() map[string]*flotillav1.Request {
	b.want(b.do(ask(wirePut(keyIn(0), largeValue))), flotillav1.Code_OK)
	paged := "{" + keyIn(0) + "}paged"
	b.want(b.do(ask(wirePut(paged, strings.Repeat("x", limits.ValueBytesMax+1)))), flotillav1.Code_OK)
	get, parts := wireGet(keyIn(0)), ask()
	parts.Shard = 1
	parts.Txn = &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{
		{Shard: 0, Ops: []*flotillav1.Op{get, get, get}}, {Shard: 1, Ops: []*flotillav1.Op{wireGet(keyIn(1))}},
	}}
	return map[string]*flotillav1.Request{
		"get": ask(get), "gets": ask(get, get, get, get), "paged": ask(wireGet(paged)), "parts": parts,
		"scan":    ask(&flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: new(flotillav1.Scan)}}),
		"command": askToRead("get"),
	}
}

func TestAnAnswerNeedsRoom(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		for name, q := range b.largeReads() {
			t.Log(name)
			wantBytes := responseSize(b.want(b.do(q), flotillav1.Code_OK))
			wantFullResponse := func(r *flotillav1.Response) {
				t.Helper()
				if got := responseSize(b.want(r, flotillav1.Code_OK)); got != wantBytes {
					t.Errorf("the answer has %d bytes, want %d", got, wantBytes)
				}
			}
			freeMemory := b.fillMemory()
			q.Owner = 7
			q.ReplyBytes = 1000
			q.ReplyBytes = b.want(b.do(q), flotillav1.Code_BUSY).NeedBytes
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
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		b.do(ask(wirePut(keyIn(0), largeValue)))
		q := ask()
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{Shard: 1}, wireGet(keyIn(1)))
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{}, wireGet(keyIn(0)))
		defer b.fillMemory()()
		small, rest, _ := frame.CutAnswer(b.want(<-b.submit(b.connect(), q), flotillav1.Code_OK).Frame)
		if large, _, ok := frame.CutAnswer(rest); len(small) == 0 || len(large) > 0 || !ok {
			t.Errorf("the answers have %d and %d bytes", len(small), len(large))
		}
	})
}

func TestALeaderLowOnMemoryRefusesLargeForwardedRequests(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		b.heap.Store(memoryLimit)
		for _, q := range []*flotillav1.Request{ask(wirePut(keyIn(0), largeValue)), ask(wireGet(keyIn(0)))} {
			// A request without an owner counts as the other node's own work.
			b.want(b.do(q), flotillav1.Code_OK)
			q.Owner = 7
			b.want(b.do(q), flotillav1.Code_BUSY)
		}
		small := ask(wirePut(keyIn(0), "v"))
		small.Owner = 7
		b.want(b.do(small), flotillav1.Code_OK)
	})
}

func TestALargeStringIsReadInATurn(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		q := b.largeReads()["paged"]
		q.Owner = 7
		endTurn, err := b.connect().Turn(t.Context())
		b.must(err)
		direct, forwarded := b.submit(b.connect(), q), b.submit(nil, q)
		if len(direct)+len(forwarded) > 0 {
			t.Error("the string was assembled without waiting for a processor")
		}
		endTurn()
		b.want(<-direct, flotillav1.Code_OK)
		b.want(<-forwarded, flotillav1.Code_OK)
	})
}

func TestReadsInAFrameDoNotBuildOnEachOther(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		b.pushElements(1000)
		q := ask()
		for range 50 {
			q.Frame = wire.AppendCommand(q.Frame, frame.Head{}, askToRead("lpos", "missing").Ops...)
		}
		if answers := b.want(b.do(q), flotillav1.Code_OK).Frame; !bytes.Equal(answers, frame.Refusals(50)) {
			t.Error("a command in the frame has read the whole list instead of being refused")
		}
	})
}
