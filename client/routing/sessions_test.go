package routing

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestNumbersAgainstAModel: numbers ascend, and lowest and the watermark stop at the first one that is held, in its
// shard and in all shards.
func TestNumbersAgainstAModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := newSession(1, 1)
		var held, open []number // too few for an abandoned one to be given up
		last := uint64(0)
		for range 200 {
			if i := rapid.IntRange(-2, len(open)-1).Draw(t, "ends"); i >= 0 {
				if n := open[i]; rapid.IntRange(0, 30).Draw(t, "abandoned") == 30 {
					n.abandon()
				} else {
					n.finish()
					held = slices.DeleteFunc(held, func(other number) bool { return other == n })
				}
				open = slices.Delete(open, i, i+1)
				continue
			}
			n, ok := s.newNumber(shardmap.ShardID(rapid.IntRange(0, 5).Draw(t, "shard")))
			if !ok || n.seq <= last || n.seq%2 != 0 {
				t.Fatalf("number %d after %d: %v", n.seq, last, ok)
			}
			held, open, last = append(held, n), append(open, n), n.seq
			var sent flotillav1.Session
			n.fill(&sent)
			first := held[slices.IndexFunc(held, func(other number) bool { return other.shard == n.shard })]
			if sent.Lowest != first.seq || sent.Watermark != held[0].seq-1 {
				t.Fatalf("sent %v while %v are held", &sent, held)
			}
		}
	})
}

func TestTheWindowIsBoundedAndOpensAgain(t *testing.T) {
	s := newSession(1, 1)
	first, _ := s.newNumber(0)
	for range windowMax - 1 {
		if _, ok := s.newNumber(0); !ok {
			t.Fatal("full before its limit")
		}
	}
	if _, ok := s.newNumber(0); ok {
		t.Fatal("no limit")
	}
	first.finish()
	if _, ok := s.newNumber(0); !ok {
		t.Fatal("it stays full")
	}
}

// TestAnAbandonedNumberIsHeldForOutcomeButNotForEver: only writes to its shard count. The others take no memory.
func TestAnAbandonedNumberIsHeldForOutcomeButNotForEver(t *testing.T) {
	s := newSession(1, 1)
	abandoned, _ := s.newNumber(0)
	abandoned.abandon()
	for i := range 100 * (abandonedMax - 1) {
		n, _ := s.newNumber(shardmap.ShardID(i % 100))
		n.finish()
	}
	if got := s.shards[0].lowest(); got != abandoned.seq || s.watermark() > got || len(s.recent) > 4*abandonedMax {
		t.Fatalf("lowest is %d, the watermark %d, and %d numbers are kept", got, s.watermark(), len(s.recent))
	}
	if n, _ := s.newNumber(0); s.shards[0].lowest() != n.seq || s.watermark() != n.seq-1 {
		t.Fatal("an abandoned number is held for ever")
	}
}

// TestSessionsAreBornByTheClustersTime: a clock that is an hour off changes
// nothing, and a session that was born by a wrong one is given up.
func TestSessionsAreBornByTheClustersTime(t *testing.T) {
	now, cluster := time.UnixMilli(5_000_000), int64(1_000_000)
	r := New(Options{Rand: func() uint64 { return 1 }, Births: func(time.Time) int64 { return cluster }})
	first := r.sessions.next(now, 2)
	if first.birthMS != cluster {
		t.Fatalf("born at %d, the cluster's time is %d", first.birthMS, cluster)
	}
	if r.sessions.next(now.Add(time.Hour), 2) != first || r.sessions.next(now.Add(-time.Hour), 2) != first {
		t.Error("the node's clock jumped, and the session was given up")
	}
	cluster -= 2 * setBackMax.Milliseconds()
	if r.sessions.next(now, 2) == first {
		t.Error("the session is of the future and was kept")
	}
}

// Large answers are acknowledged at once if no write follows that would: the shard keeps
// them until then.
func TestLargeAnswersAreAcknowledged(t *testing.T) {
	b := newBench(t)
	large := func(p *flotillav1.Response) { p.Results[0].Value = make([]byte, unackedMax) }
	b.submit(put(0))
	first := b.sent(1)
	b.submit(put(0))
	second := b.sent(1)
	b.answer(first, flotillav1.Code_OK, large)
	b.succeeds()
	b.quiet() // the second is under way
	b.answer(second, flotillav1.Code_OK)
	b.succeeds()
	ack := b.sent(1)
	if o := ack.GetOutcome(); o.GetSeq() != 6 || o.GetLowest() != 6 || ack.GetSession() != nil {
		t.Fatalf("sent %v", ack)
	}
	b.answer(ack, flotillav1.Code_OK)
	b.submit(put(0))
	q := b.sent(1)
	if q.GetSession().GetSeq() != 8 || q.GetSession().GetLowest() != 8 {
		t.Fatalf("the next write is %v", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.succeeds()
	b.quiet()
}

// A shard that has no room for more answers is not kept from those of writes that
// no caller waits for any more.
func TestAbandonedNumbersMakeRoom(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.sent(1)
	for len(b.ended) == 0 {
		b.pass()
		b.sends = nil
	}
	b.fails(ReasonDeadline, true)
	b.submit(put(0))
	q := b.sends[0].Request
	if q.GetSession().GetLowest() != 2 {
		t.Fatalf("sent %v", q)
	}
	b.sends = nil
	b.answer(q, flotillav1.Code_BUSY)
	b.pass()
	if q := b.sends[0].Request; q.GetSession().GetSeq() != 4 || q.GetSession().GetLowest() != 4 {
		t.Fatalf("sent %v", q)
	}
}
