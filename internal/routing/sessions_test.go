package routing

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestNumbersAgainstAModel checks that numbers ascend. Session.Lowest must stop at the first held number of its shard,
// and Session.Watermark before the first held number of any shard.
func TestNumbersAgainstAModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := newSession(1, 1)
		// The test makes too few numbers for an abandoned one to expire.
		var heldNumbers, openNumbers []number
		lastSeq := uint64(0)
		for range 200 {
			if i := rapid.IntRange(-2, len(openNumbers)-1).Draw(t, "ends"); i >= 0 {
				if n := openNumbers[i]; rapid.IntRange(0, 30).Draw(t, "abandoned") == 30 {
					n.abandon()
				} else {
					n.finish()
					heldNumbers = slices.DeleteFunc(heldNumbers, func(other number) bool { return other == n })
				}
				openNumbers = slices.Delete(openNumbers, i, i+1)
				continue
			}
			n, ok := s.newNumber(shardmap.ShardID(rapid.IntRange(0, 5).Draw(t, "shard")))
			if !ok || n.seq <= lastSeq || n.seq%2 != 0 {
				t.Fatalf("got number %d after %d (ok: %v), want a higher, even number", n.seq, lastSeq, ok)
			}
			heldNumbers = append(heldNumbers, n)
			openNumbers = append(openNumbers, n)
			lastSeq = n.seq
			var session flotillav1.Session
			n.fill(&session)
			first := heldNumbers[slices.IndexFunc(heldNumbers, func(other number) bool { return other.shard == n.shard })]
			if session.Lowest != first.seq || session.Watermark != heldNumbers[0].seq-1 {
				t.Fatalf("the session %v has the wrong bounds for the held numbers %v", &session, heldNumbers)
			}
		}
	})
}

func TestTheWindowIsBoundedAndOpensAgain(t *testing.T) {
	s := newSession(1, 1)
	first, _ := s.newNumber(0)
	for range windowMax - 1 {
		if _, ok := s.newNumber(0); !ok {
			t.Fatal("the window is full before its limit")
		}
	}
	if _, ok := s.newNumber(0); ok {
		t.Fatal("the window has no limit")
	}
	first.finish()
	if _, ok := s.newNumber(0); !ok {
		t.Fatal("the window stays full after a number has finished")
	}
}

// TestAnAbandonedNumberIsHeldForOutcomeButNotForEver checks that an abandoned number expires after a number of later
// writes to its shard. Writes to other shards do not count, and take no memory.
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

// TestSessionsUseTheClusterTime checks that sessions depend on the cluster's time, and not on the node's clock.
// A session is replaced if the cluster's time falls far behind its birth.
func TestSessionsUseTheClusterTime(t *testing.T) {
	now := time.UnixMilli(5_000_000)
	clusterTimeMS := int64(1_000_000)
	r := New(Options{Rand: func() uint64 { return 1 }, Births: func(time.Time) int64 { return clusterTimeMS }})
	first := r.sessions.next(now, 2)
	if first.birthMS != clusterTimeMS {
		t.Fatalf("born at %d, the cluster's time is %d", first.birthMS, clusterTimeMS)
	}
	if r.sessions.next(now.Add(time.Hour), 2) != first || r.sessions.next(now.Add(-time.Hour), 2) != first {
		t.Error("the node's clock jumped, and the session was given up")
	}
	clusterTimeMS -= 2 * setBackMax.Milliseconds()
	if r.sessions.next(now, 2) == first {
		t.Error("a session that was born in the future was kept")
	}
}

// TestLargeAnswersAreAcknowledged checks that the router acknowledges a large response with an Outcome request, as soon
// as no write to the shard is in flight. Otherwise the shard would keep the response until the next write.
func TestLargeAnswersAreAcknowledged(t *testing.T) {
	b := newBench(t)
	withLargeValue := func(p *flotillav1.Response) { p.Results[0].Value = make([]byte, unackedBytesMax) }
	b.submit(put(0))
	first := b.takeRequest(1)
	b.submit(put(0))
	second := b.takeRequest(1)
	b.answer(first, flotillav1.Code_OK, withLargeValue)
	b.expectSuccess()
	// No acknowledgement is sent while the second write is in flight.
	b.expectQuiet()
	b.answer(second, flotillav1.Code_OK)
	b.expectSuccess()
	ack := b.takeRequest(1)
	if o := ack.GetOutcome(); o.GetSeq() != 6 || o.GetLowest() != 6 || ack.GetSession() != nil {
		t.Fatalf("sent %v, want an Outcome request with Seq and Lowest 6", ack)
	}
	b.answer(ack, flotillav1.Code_OK)
	b.submit(put(0))
	q := b.takeRequest(1)
	if q.GetSession().GetSeq() != 8 || q.GetSession().GetLowest() != 8 {
		t.Fatalf("the next write is %v, want Seq and Lowest 8", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
	b.expectQuiet()
}

// TestAbandonedNumbersMakeRoom checks that the router gives up its abandoned numbers when a shard is too full to keep
// more responses.
func TestAbandonedNumbersMakeRoom(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.takeRequest(1)
	for len(b.deliveries) == 0 {
		b.advanceTime()
		b.sends = nil
	}
	b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
	b.submit(put(0))
	q := b.sends[0].Request
	if q.GetSession().GetLowest() != 2 {
		t.Fatalf("sent %v, want Lowest 2, which keeps the abandoned number", q)
	}
	b.sends = nil
	b.answer(q, flotillav1.Code_BUSY)
	b.advanceTime()
	if q := b.sends[0].Request; q.GetSession().GetSeq() != 4 || q.GetSession().GetLowest() != 4 {
		t.Fatalf("sent %v, want Seq and Lowest 4, which gives up the abandoned number", q)
	}
}
