package shardkv

import (
	"fmt"
	"testing"
	"testing/synctest"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

// pushElements pushes n elements onto a list at the key of shard 0. Two elements fill one of the pages in which the
// list is stored.
func (b *memoryTestServer) pushElements(n int) {
	b.eval(fmt.Sprintf("local e = string.rep('x', 1000) for i = 1, %d do redis.call('RPUSH', KEYS[1], e) end return 1", n))
}

func (b *memoryTestServer) replyOf(r *flotillav1.Response) reply.Reply {
	b.Helper()
	got, err := reply.Decode(b.wantCode(r, flotillav1.Code_OK).Results[0].Value)
	b.must(err)
	return got
}

// TestProgramsWaitForMemory gives all memory to other clients. Programs (Redis commands) that need much
// memory must wait without any effect, and return their full results later. Small programs must not wait
// behind them.
func TestProgramsWaitForMemory(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		const elements = 2000
		b.pushElements(elements)
		// The write releases its memory just after it responds.
		synctest.Wait()
		otherClaim := admit.Claim{Gate: b.gate}
		otherClaim.Grant(b.gate.Stats().Free)
		rangeReply := b.submit(nil, redisReadRequest("lrange", "0", "-1"))
		scriptReply := b.submit(nil, evalRequest("redis.call('INCR', KEYS[2]) redis.call('LRANGE', KEYS[1], 0, -1) "+
			"return redis.call('INCR', KEYS[2])", keyIn(1)))
		b.wantCode(b.do(redisReadRequest("llen")), flotillav1.Code_OK)
		if len(rangeReply)+len(scriptReply) > 0 {
			t.Error("a program has run without memory")
		}
		otherClaim.Release()
		if n := len(b.replyOf(<-rangeReply).List); n != elements {
			t.Errorf("the list has %d elements, want %d", n, elements)
		}
		if n := b.replyOf(<-scriptReply).N; n != 2 {
			t.Errorf("the script returned %d, want 2", n)
		}
	})
}

// TestSlowReadsTakeTurnsAndEndWithTheirCaller occupies the only processor. Long reads and scripts must wait for it,
// and short reads must not. A waiting read ends when a node reports that its client's connection (its owner) is gone.
// A client cannot make that report.
func TestSlowReadsTakeTurnsAndEndWithTheirCaller(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		b.pushElements(8 * reads.ShortPagesMax)
		endTurn, err := b.connect().Turn(t.Context())
		b.must(err)
		forward := func(owner uint64) <-chan *flotillav1.Response {
			q := redisReadRequest("lrange", "0", "-1")
			q.Owner = owner
			return b.submit(nil, q)
		}
		liveOwnerReply, goneOwnerReply := forward(7), forward(8)
		scriptReply := b.submit(b.connect(), evalRequest("local n = 0 while n < 9 do n = n + 1 end return n"))
		b.wantCode(<-b.submit(b.connect(), redisReadRequest("llen")), flotillav1.Code_OK)
		b.wantCode(<-b.submit(b.connect(), &flotillav1.Request{Owner: 7, OwnerGone: true}), flotillav1.Code_INVALID)
		if len(liveOwnerReply)+len(goneOwnerReply)+len(scriptReply) > 0 {
			t.Error("a long read or a script has ended while no processor was free")
		}
		b.submit(nil, &flotillav1.Request{Owner: 8, OwnerGone: true})
		endTurn()
		b.wantCode(<-goneOwnerReply, flotillav1.Code_BUSY)
		b.wantCode(<-forward(8), flotillav1.Code_INVALID)
		b.wantCode(<-liveOwnerReply, flotillav1.Code_OK)
		b.wantCode(<-scriptReply, flotillav1.Code_OK)
	})
}
