package shardkv

import (
	"fmt"
	"testing"
	"testing/synctest"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// pushElements pushes n elements onto a list at the key of shard 0. Two elements fill a page.
func (b *memoryBench) pushElements(n int) {
	b.eval(fmt.Sprintf("local e = string.rep('x', 1000) for i = 1, %d do redis.call('RPUSH', KEYS[1], e) end return 1", n))
}

func (b *memoryBench) replyOf(r *flotillav1.Response) reply.Reply {
	b.Helper()
	got, err := reply.Decode(b.want(r, flotillav1.Code_OK).Results[0].Value)
	b.must(err)
	return got
}

// TestProgramsWaitForMemory gives all memory to other clients. Programs (Redis commands) that need much
// memory must wait without any effect, and return their full results later. Small programs must not wait
// behind them.
func TestProgramsWaitForMemory(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		const elements = 2000
		b.pushElements(elements)
		// The write releases its memory just after it responds.
		synctest.Wait()
		otherClaim := admit.Claim{Gate: b.gate}
		otherClaim.Grant(b.gate.Stats().Free)
		rangeReply := b.submit(nil, askToRead("lrange", "0", "-1"))
		scriptReply := b.submit(nil, askToEval("redis.call('INCR', KEYS[2]) redis.call('LRANGE', KEYS[1], 0, -1) "+
			"return redis.call('INCR', KEYS[2])", keyIn(1)))
		b.want(b.do(askToRead("llen")), flotillav1.Code_OK)
		if len(rangeReply)+len(scriptReply) > 0 {
			t.Error("a program has run without memory")
		}
		otherClaim.Release()
		if n := len(b.replyOf(<-rangeReply).List); n != elements {
			t.Errorf("the list has %d elements, want %d", n, elements)
		}
		if n := b.replyOf(<-scriptReply).N; n != 2 {
			t.Errorf("the script has counted to %d", n)
		}
	})
}

func TestSlowReadsTakeTurnsAndEndWithTheirCaller(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryBench) {
		b.pushElements(8 * inlinePagesMax)
		endTurn, err := b.connect().Turn(t.Context())
		b.must(err)
		forward := func(owner uint64) <-chan *flotillav1.Response {
			q := askToRead("lrange", "0", "-1")
			q.Owner = owner
			return b.submit(nil, q)
		}
		ofLiveOwner, ofGoneOwner := forward(7), forward(8)
		script := b.submit(b.connect(), askToEval("local n = 0 while n < 9 do n = n + 1 end return n"))
		b.want(<-b.submit(b.connect(), askToRead("llen")), flotillav1.Code_OK)
		b.want(<-b.submit(b.connect(), &flotillav1.Request{Owner: 7, OwnerGone: true}), flotillav1.Code_INVALID)
		if len(ofLiveOwner)+len(ofGoneOwner)+len(script) > 0 {
			t.Error("long work has ended without a processor")
		}
		b.submit(nil, &flotillav1.Request{Owner: 8, OwnerGone: true})
		endTurn()
		b.want(<-ofGoneOwner, flotillav1.Code_BUSY)
		b.want(<-forward(8), flotillav1.Code_INVALID)
		b.want(<-ofLiveOwner, flotillav1.Code_OK)
		b.want(<-script, flotillav1.Code_OK)
	})
}
