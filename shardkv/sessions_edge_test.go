package shardkv

import (
	"context"
	"math"
	"sync"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// numberedIncr returns an increment with the given sequence number. lowest is the lowest number whose response the
// session still waits for.
func numberedIncr(key string, seq, lowest uint64) *flotillav1.Request {
	q := newRequest(wireIncr(key))
	q.Session = &flotillav1.Session{ClientId: 7, BirthMs: bubbleStartMs, Seq: seq, Lowest: lowest}
	return q
}

// TestOneSessionOverTwoConnections sends the same sequence numbers over two connections at once. Each number must take
// effect once, and both connections must get the same results.
func TestOneSessionOverTwoConnections(t *testing.T) {
	const numbers = 50
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		var results [2][numbers + 1]int64
		var connections sync.WaitGroup
		for c := range results {
			connections.Go(func() {
				for seq := uint64(1); seq <= numbers; seq++ {
					n := seq
					// The second connection uses a different order.
					if c == 1 && seq%2 == 0 {
						n = numbers + 2 - seq
					}
					r, err := b.server.Do(context.Background(), numberedIncr(key, n, 1))
					if err != nil || r.Code != flotillav1.Code_OK {
						t.Errorf("write %d over connection %d returned %v, %v; want OK", n, c, r, err)
						return
					}
					results[c][n] = r.Results[0].Number
				}
			})
		}
		connections.Wait()
		if results[0] != results[1] {
			t.Errorf("one connection got\n%v, the other\n%v", results[0], results[1])
		}
		if r := b.do(newRequest(wireIncr(key))); r.Results[0].Number != numbers+1 {
			t.Errorf("after %d increments the value is %d", numbers, r.Results[0].Number-1)
		}
	})
}

// TestTheLastNumbers checks that nothing overflows at the largest sequence numbers and session creation times.
func TestTheLastNumbers(t *testing.T) {
	const lastSeq = math.MaxUint64
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		wantCount := func(q *flotillav1.Request, want int64) {
			t.Helper()
			if r := b.wantCode(b.do(q), flotillav1.Code_OK); r.Results[0].Number != want {
				t.Errorf("write %d returned %d, want %d", q.Session.Seq, r.Results[0].Number, want)
			}
		}
		wantCount(numberedIncr(key, lastSeq-1, lastSeq-1), 1)
		wantCount(numberedIncr(key, lastSeq, lastSeq-1), 2)
		wantCount(numberedIncr(key, lastSeq-1, lastSeq-1), 1) // This is a retry.
		wantCount(numberedIncr(key, lastSeq, lastSeq), 2)     // So is this.
		// The responses to these numbers are already acknowledged.
		for _, oldSeq := range []uint64{1, lastSeq - 1} {
			if r := b.do(numberedIncr(key, oldSeq, 1)); r.Code == flotillav1.Code_OK && !r.Replayed {
				t.Errorf("write %d took effect after the last number: %v", oldSeq, r)
			}
		}
		futureSession := numberedIncr(key, 1, 1)
		futureSession.Session.ClientId, futureSession.Session.BirthMs = lastSeq, math.MaxInt64
		if r := b.do(futureSession); r.Code != flotillav1.Code_SESSION_EXPIRED {
			t.Errorf("a session with the largest creation time got %v %s, want SESSION_EXPIRED", r.Code, r.Message)
		}
		futureSession.Session.Seq, futureSession.Session.Lowest = 0, lastSeq // The number 0 belongs to the session too.
		if r := b.do(futureSession); r.Code != flotillav1.Code_SESSION_EXPIRED {
			t.Errorf("write 0 of that session got %v %s, want SESSION_EXPIRED", r.Code, r.Message)
		}
		if r := b.do(newRequest(wireGet(key))); string(r.Results[0].Value) != "2" {
			t.Errorf("the final value is %s, want 2", r.Results[0].Value)
		}
	})
}
