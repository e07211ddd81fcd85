package routing

import (
	"math"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// timedGroups simulates groups whose clocks are wrong. A group refuses a session that was created more than an hour
// before the group's time, or more than a minute after it.
type timedGroups struct {
	*bench
	// clockAhead is how far each group's clock is ahead of the bench's clock.
	clockAhead map[raft.GroupID]time.Duration
	// omitsTime is true if refusals omit the group's time.
	omitsTime bool
	refusals  int
	// sessions holds the client IDs of the accepted sessions.
	sessions map[uint64]bool
}

func newTimedGroups(t *testing.T, clientAhead *time.Duration) *timedGroups {
	b := emptyBench(t)
	b.r = New(Options{Rand: b.r.options.Rand, Births: func(now time.Time) int64 { return now.Add(*clientAhead).UnixMilli() }})
	b.do(func() { b.r.MapChanged(b.now, testMap(1)) })
	return &timedGroups{bench: b, clockAhead: make(map[raft.GroupID]time.Duration), sessions: make(map[uint64]bool)}
}

// serve answers requests until none is left, and returns how many it has refused.
func (g *timedGroups) serve() (refusalCount int) {
	g.t.Helper()
	for len(g.sends) > 0 {
		q := g.sends[0].Request
		g.sends = g.sends[1:]
		groupTime := g.now.Add(g.clockAhead[raft.GroupID(q.GetGroup())])
		age := groupTime.Sub(time.UnixMilli(q.GetSession().GetBirthMs()))
		if q.Session != nil && (age >= time.Hour || age < -time.Minute) {
			refusalCount++
			g.answer(q, flotillav1.Code_SESSION_EXPIRED, func(p *flotillav1.Response) {
				if !g.omitsTime {
					p.ClockMs = groupTime.UnixMilli()
				}
			})
			continue
		}
		g.sessions[q.GetSession().GetClientId()] = true
		g.answer(q, flotillav1.Code_OK, func(p *flotillav1.Response) {
			if parts := q.GetTxn().GetParts(); len(parts) == 1 {
				// The request is a step of a transaction that puts one key.
				p.Verdict = flotillav1.Txn_COMPARED
				p.Results = versions(make([]uint64, len(parts[0].Ops))...)
			}
		})
	}
	g.refusals += refusalCount
	return refusalCount
}

// write writes to a shard and returns how many requests were refused on the way.
func (g *timedGroups) write(shard int) int {
	g.t.Helper()
	g.submit(put(shardmap.ShardID(shard)))
	refusalCount := g.serve()
	g.expectSuccess()
	return refusalCount
}

// TestAClientWithAWrongClockWrites checks that the first write takes at most one extra round trip, however wrong the
// client's clock is. Once the client has learned the groups' time, no write is refused, even if its clock is corrected.
func TestAClientWithAWrongClockWrites(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, skew := range []time.Duration{0, 30 * time.Second, 90 * time.Second, 2 * time.Hour, year, -50 * time.Minute, -2 * time.Hour, -year} {
		t.Run(skew.String(), func(t *testing.T) {
			clientAhead := skew
			g := newTimedGroups(t, &clientAhead)
			want := 0
			if skew > time.Minute || skew <= -time.Hour {
				want = 1
			}
			for i := range 300 {
				if i == 200 {
					clientAhead = 0
				}
				g.write(i % 4)
				g.now = g.now.Add(time.Minute)
			}
			if skew == -50*time.Minute {
				// The first session looks 50 minutes old, so it is accepted, but expires after 10 minutes. Each of the
				// two groups then refuses one write.
				want = 2
			}
			if g.refusals != want {
				t.Errorf("%d requests were refused, want %d", g.refusals, want)
			}
		})
	}
}

// TestGroupsWithDifferentTimes checks that each group has its own sessions, so that writes that alternate between
// groups do not replace a session each time.
func TestGroupsWithDifferentTimes(t *testing.T) {
	g := newTimedGroups(t, new(time.Duration))
	g.clockAhead[3] = 2 * time.Hour
	for i := range 1000 {
		g.write(i % 4)
		g.now = g.now.Add(time.Second)
	}
	if g.refusals != 1 || len(g.sessions) != 2 {
		t.Errorf("%d requests were refused and %d sessions used, want 1 and 2", g.refusals, len(g.sessions))
	}
	g.now = g.now.Add(time.Hour)
	for i := range 4 {
		g.write(i)
	}
	if g.refusals != 1 {
		t.Errorf("%d requests were refused after the sessions were renewed", g.refusals-1)
	}
	g.clockAhead[3] = 0
	g.now = g.now.Add(time.Hour)
	for i := range 8 {
		g.write(i % 4)
	}
	if g.refusals > 2 {
		t.Errorf("%d requests were refused after the groups agreed again", g.refusals-1)
	}
}

// TestManyWritesMeetAWrongClock sends concurrent writes, with and without a lane, to groups with different times. All
// must succeed.
func TestManyWritesMeetAWrongClock(t *testing.T) {
	clientAhead := -3 * time.Hour
	g := newTimedGroups(t, &clientAhead)
	g.clockAhead[3] = 2 * time.Hour
	g.r.options.FrameCalls = math.MaxInt // Each write needs its own number.
	var lane Lane
	const writes = 400
	for i := range writes {
		if i%2 == 0 {
			g.submit(put(shardmap.ShardID(i / 2 % 4)))
		} else {
			g.submitIn(&lane, put(shardmap.ShardID(i/2%4)))
		}
	}
	g.serve()
	if len(g.deliveries) != writes {
		t.Fatalf("%d of %d writes have ended", len(g.deliveries), writes)
	}
	for _, d := range g.deliveries {
		if d.Failure != nil {
			t.Fatalf("a write failed: %+v", d.Failure)
		}
	}
	if len(g.sessions) > 4 {
		t.Errorf("%d sessions were used for two groups, want at most 4", len(g.sessions))
	}
}

// TestGroupsThatDoNotReportTheirTime checks that the client falls back to its own clock after a refusal without a time.
// That clock may have been corrected meanwhile.
func TestGroupsThatDoNotReportTheirTime(t *testing.T) {
	clientAhead := 2 * time.Hour
	g := newTimedGroups(t, &clientAhead)
	g.write(0)
	g.omitsTime = true
	g.clockAhead[2], g.clockAhead[3] = -3*time.Hour, -3*time.Hour
	g.submit(put(0))
	g.serve()
	g.expectFailure(ReasonSessionExpired, false /* mayHaveEffect */)
	clientAhead = -3 * time.Hour
	g.write(0)
}

// TestGroupsWithDifferentTimesTakePartInOneTransaction checks that a transaction uses a separate session for each
// group.
func TestGroupsWithDifferentTimesTakePartInOneTransaction(t *testing.T) {
	var clientAhead time.Duration
	g := newTimedGroups(t, &clientAhead)
	m := testMap(2)
	g.do(func() { g.r.MapChanged(g.now, m) })
	g.clockAhead[3] = 2 * time.Hour
	for i := range 5 {
		g.do(func() {
			g.r.Submit(g.now, &Call{Request: puts(0, 1), Deadline: g.now.Add(10 * time.Second), Blind: true})
		})
		refusalCount := g.serve()
		g.expectSuccess()
		if i > 0 && refusalCount > 0 {
			t.Fatalf("transaction %d was refused %d times", i, refusalCount)
		}
	}
}
