package shardkv

import (
	"context"
	"math"
	"sync"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// numberedIncr is an increment with a number.
func numberedIncr(key string, seq, lowest uint64) *flotillav1.Request {
	q := ask(wireIncr(key))
	q.Session = &flotillav1.Session{ClientId: 7, BirthMs: epochNow, Seq: seq, Lowest: lowest}
	return q
}

// TestOneSessionOverTwoConnections uses the same numbers on two connections at once. Each
// number must count once, and both must get the same answers.
func TestOneSessionOverTwoConnections(t *testing.T) {
	const numbers = 50
	serve(t, func(t *testing.T, b *bench) {
		key := keyIn(0)
		var told [2][numbers + 1]int64
		var connections sync.WaitGroup
		for c := range told {
			connections.Go(func() {
				for seq := uint64(1); seq <= numbers; seq++ {
					n := seq
					if c == 1 && seq%2 == 0 { // in another order, too
						n = numbers + 2 - seq
					}
					r, err := b.server.Do(context.Background(), numberedIncr(key, n, 1))
					if err != nil || r.Code != flotillav1.Code_OK {
						t.Errorf("number %d over connection %d: %v, %v", n, c, r, err)
						return
					}
					told[c][n] = r.Results[0].Number
				}
			})
		}
		connections.Wait()
		if told[0] != told[1] {
			t.Errorf("one was told\n%v, the other\n%v", told[0], told[1])
		}
		if r := b.do(ask(wireIncr(key))); r.Results[0].Number != numbers+1 {
			t.Errorf("%d numbers have counted to %d", numbers, r.Results[0].Number-1)
		}
	})
}

// TestTheLastNumbers checks that nothing overflows at the largest numbers and births.
func TestTheLastNumbers(t *testing.T) {
	const last = math.MaxUint64
	serve(t, func(t *testing.T, b *bench) {
		key := keyIn(0)
		count := func(q *flotillav1.Request, want int64) {
			t.Helper()
			if r := b.want(b.do(q), flotillav1.Code_OK); r.Results[0].Number != want {
				t.Errorf("number %d counts to %d, not %d", q.Session.Seq, r.Results[0].Number, want)
			}
		}
		count(numberedIncr(key, last-1, last-1), 1)
		count(numberedIncr(key, last, last-1), 2)
		count(numberedIncr(key, last-1, last-1), 1) // a retry
		count(numberedIncr(key, last, last), 2)
		for _, past := range []uint64{1, last - 1} { // their answers are acknowledged
			if r := b.do(numberedIncr(key, past, 1)); r.Code == flotillav1.Code_OK && !r.Replayed {
				t.Errorf("number %d has counted behind the last: %v", past, r)
			}
		}
		born := numberedIncr(key, 1, 1)
		born.Session.ClientId, born.Session.BirthMs = last, math.MaxInt64
		if r := b.do(born); r.Code != flotillav1.Code_SESSION_EXPIRED {
			t.Errorf("a session born at the end of time: %v %s", r.Code, r.Message)
		}
		born.Session.Seq, born.Session.Lowest = 0, last // The number 0 belongs to the session too.
		if r := b.do(born); r.Code != flotillav1.Code_SESSION_EXPIRED {
			t.Errorf("with the number 0: %v %s", r.Code, r.Message)
		}
		if r := b.do(ask(wireGet(key))); string(r.Results[0].Value) != "2" {
			t.Errorf("in the end it stands at %s", r.Results[0].Value)
		}
	})
}
