package shardkv

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// markKey is the key that the writes of these tests create.
var markKey = "{" + keyIn(0) + "}mark"

func (b *memoryTestServer) isMarked() bool {
	q := newRequest(wireGet(markKey))
	return len(b.wantCode(b.do(q), flotillav1.Code_OK).Results[0].Value) > 0
}

func TestAWriteHasNoEffectUntilItsAnswerHasRoom(t *testing.T) {
	for name, q := range map[string]*flotillav1.Request{
		"get":    newRequest(wireGet(keyIn(0)), wirePut(markKey, "1")),
		"scan":   newRequest(&flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: new(flotillav1.Scan)}}, wirePut(markKey, "1")),
		"script": evalRequest("redis.call('SET', KEYS[2], 1) return redis.call('GET', KEYS[1])", markKey),
	} {
		t.Run(name, func(t *testing.T) {
			serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
				b.wantCode(b.do(newRequest(wirePut(keyIn(0), largeValue))), flotillav1.Code_OK)
				q.Owner = 7
				q.ReplyBytes = admit.AllowanceMax
				q.ReplyBytes = b.wantCode(b.do(q), flotillav1.Code_BUSY).NeedBytes
				if q.ReplyBytes < uint64(len(largeValue)) || b.isMarked() {
					t.Fatalf("the refusal asks for %d bytes, and the write took effect: %v; want the value's size and no effect", q.ReplyBytes, b.isMarked())
				}
				freeMemory := b.fillMemory()
				b.wantCode(<-b.submit(b.connect(), q), flotillav1.Code_BUSY) // This request times out.
				clientReply := b.submit(b.connect(), q)
				if len(clientReply) > 0 || b.isMarked() {
					t.Fatal("the write of a client has run without memory")
				}
				freeMemory()
				if got := requests.ResponseBytes(b.wantCode(<-clientReply, flotillav1.Code_OK)); got < len(largeValue) || !b.isMarked() {
					t.Errorf("the answer has %d bytes, and the write took effect: %v; want the whole value and an effect", got, b.isMarked())
				}
			})
		})
	}
}

func TestOperationsWithLargeResultsWaitForTheWindow(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		b.wantCode(b.do(newRequest(wirePut(keyIn(0), largeValue))), flotillav1.Code_OK)
		q := newRequest(wireGet(keyIn(0)), wirePut(markKey, "1"))
		q.Owner = 7
		for range 2 { // The second round shows that the write has left the window.
			leaveWindow, err := b.connect().Enter(t.Context(), &b.server.group(raft.GroupID(q.Group)).largeWrites, memoryLimit)
			b.must(err)
			forwardedReply := b.submit(nil, q)
			if len(forwardedReply) > 0 {
				t.Error("the write has passed a full window")
			}
			leaveWindow()
			b.wantCode(<-forwardedReply, flotillav1.Code_OK)
		}
	})
}

func TestLargeWritesOfClientsWaitForTheWindow(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		for _, size := range []int{len(largeValue), limits.ValueBytesMax + 1, len(largeValue)} {
			leaveWindow, err := b.connect().Enter(t.Context(), &b.server.group(testGroup).largeWrites, memoryLimit)
			b.must(err)
			largeReply := b.submit(b.connect(), newRequest(wirePut(keyIn(0), strings.Repeat("x", size))))
			b.wantCode(<-b.submit(b.connect(), newRequest(wirePut(markKey, "1"))), flotillav1.Code_OK)
			if len(largeReply) > 0 {
				t.Errorf("a write of %d bytes has passed a full window", size)
			}
			leaveWindow()
			b.wantCode(<-largeReply, flotillav1.Code_OK)
		}
	})
}
