package shardkv

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft"
)

// markKey is the key that the writes of these tests create.
var markKey = "{" + keyIn(0) + "}mark"

func (b *memoryBench) isMarked() bool {
	q := ask(wireGet(markKey))
	return len(b.want(b.do(q), flotillav1.Code_OK).Results[0].Value) > 0
}

func TestAWriteHasNoEffectUntilItsAnswerHasRoom(t *testing.T) {
	for name, q := range map[string]*flotillav1.Request{
		"get":    ask(wireGet(keyIn(0)), wirePut(markKey, "1")),
		"scan":   ask(&flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: new(flotillav1.Scan)}}, wirePut(markKey, "1")),
		"script": askToEval("redis.call('SET', KEYS[2], 1) return redis.call('GET', KEYS[1])", markKey),
	} {
		t.Run(name, func(t *testing.T) {
			serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
				b.want(b.do(ask(wirePut(keyIn(0), largeValue))), flotillav1.Code_OK)
				q.Owner = 7
				q.ReplyBytes = admit.Small
				q.ReplyBytes = b.want(b.do(q), flotillav1.Code_BUSY).NeedBytes
				if q.ReplyBytes < uint64(len(largeValue)) || b.isMarked() {
					t.Fatalf("a refusal asks for %d bytes; effect: %v", q.ReplyBytes, b.isMarked())
				}
				free := b.fillMemory()
				b.want(<-b.submit(b.connect(), q), flotillav1.Code_BUSY) // This request times out.
				direct := b.submit(b.connect(), q)
				if len(direct) > 0 || b.isMarked() {
					t.Fatal("the write of a client has run without memory")
				}
				free()
				if got := responseSize(b.want(<-direct, flotillav1.Code_OK)); got < len(largeValue) || !b.isMarked() {
					t.Errorf("the answer has %d bytes; effect: %v", got, b.isMarked())
				}
			})
		})
	}
}

func TestOperationsWithLargeResultsWaitForTheWindow(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		b.want(b.do(ask(wirePut(keyIn(0), largeValue))), flotillav1.Code_OK)
		q := ask(wireGet(keyIn(0)), wirePut(markKey, "1"))
		q.Owner = 7
		for range 2 { // The second round shows that the write has left the window.
			leave, err := b.connect().Enter(t.Context(), &b.server.group(raft.GroupID(q.Group)).largeWrites, memoryLimit)
			b.must(err)
			forwarded := b.submit(nil, q)
			if len(forwarded) > 0 {
				t.Error("the write has passed a full window")
			}
			leave()
			b.want(<-forwarded, flotillav1.Code_OK)
		}
	})
}

func TestLargeWritesOfClientsWaitForTheWindow(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		for _, size := range []int{len(largeValue), limits.ValueBytesMax + 1, len(largeValue)} {
			leave, err := b.connect().Enter(t.Context(), &b.server.group(rigGroup).largeWrites, memoryLimit)
			b.must(err)
			large := b.submit(b.connect(), ask(wirePut(keyIn(0), strings.Repeat("x", size))))
			b.want(<-b.submit(b.connect(), ask(wirePut(markKey, "1"))), flotillav1.Code_OK)
			if len(large) > 0 {
				t.Errorf("a write of %d bytes has passed a full window", size)
			}
			leave()
			b.want(<-large, flotillav1.Code_OK)
		}
	})
}
