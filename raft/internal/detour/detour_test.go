package detour

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// entry returns a message of term 1 with the entry at an index.
func entry(group raft.GroupID, index, acknowledged raft.Index, bytes int) raft.Message {
	return raft.Message{Group: group, From: 1, To: 2, Term: 1, Body: &raft.AppendEntries{
		PrevLogIndex: index - 1, PrevLogTerm: 1, Acknowledged: acknowledged,
		Entries: []raft.Entry{{Index: index, Term: 1, Data: make([]byte, bytes)}}}}
}

func wantRoute(t *testing.T, c *Chooser, what string, m raft.Message, want Route) {
	t.Helper()
	if got := c.Choose(&m); got != want {
		t.Fatalf("%s: got route %d, want %d", what, got, want)
	}
}

func TestOnlyAGroupWithMuchInFlightTakesTheDetour(t *testing.T) {
	c := new(Chooser)
	wantRoute(t, c, "a first entry", entry(1, 1, 0, 40_000), Main)
	wantRoute(t, c, "a second one", entry(1, 2, 0, 40_000), Detour)
	wantRoute(t, c, "another group", entry(2, 3, 0, 40_000), Main)
	wantRoute(t, c, "a small entry", entry(1, 3, 0, 100), Main)
	wantRoute(t, c, "an entry after the acknowledgement", entry(1, 4, 3, 40_000), Main)
	wantRoute(t, c, "the same entry again", entry(1, 4, 3, 40_000), Main)
	wantRoute(t, c, "a single large entry", entry(3, 1, 0, 1e6), Detour)
	wantRoute(t, c, "a vote", raft.Message{Group: 3, Body: &raft.RequestVote{}}, Main)
	wantRoute(t, c, "a second entry beside a much heavier group", entry(1, 5, 3, 40_000), Main)
	for i := range raft.Index(2 * sendsMax) {
		wantRoute(t, c, "an entry behind the large one", entry(3, i+2, 0, smallBytes), Detour)
	}
	if got := len(c.flights[3].sends); got != sendsMax {
		t.Errorf("%d messages are remembered, want %d", got, sendsMax)
	}
}

func TestAllGroupsShareTheLimitOfTheMainStream(t *testing.T) {
	c := new(Chooser)
	for group := range raft.GroupID(4) {
		wantRoute(t, c, "one of the first groups", entry(group, 1, 0, 60_000), Main)
	}
	c.ForgetIdle()
	wantRoute(t, c, "a fifth group", entry(5, 1, 0, 60_000), Detour)
	wantRoute(t, c, "a heartbeat", Stub(entry(1, 2, 1, 0)), Main)
	wantRoute(t, c, "a group after an acknowledgement", entry(6, 1, 0, 60_000), Main)
	c.ForgetIdle()
	if want := [None]int{60_000, 60_000}; c.bytes != want || len(c.flights) != 3 {
		t.Errorf("%d groups have %v bytes in flight, want only the 3 recent ones with %v", len(c.flights), c.bytes, want)
	}
}

func TestEntriesAfterADroppedOneAreDropped(t *testing.T) {
	c := new(Chooser)
	wantRoute(t, c, "a large entry", entry(1, 1, 0, 1e6), Detour)
	c.Drop(1)
	wantRoute(t, c, "the heartbeat after a probe", Stub(entry(1, 1, 0, 0)), Main)
	wantRoute(t, c, "the next one", entry(1, 2, 0, 1e6), None)
	wantRoute(t, c, "a heartbeat", Stub(entry(1, 3, 0, 0)), Main)
	wantRoute(t, c, "a third one", entry(1, 3, 0, 1e6), None)
	wantRoute(t, c, "the first one again", entry(1, 1, 0, 1e6), Detour)
}

// Each group gets its entries in order, as soon as its own earlier ones have arrived or are known to be lost.
func TestGroupsWaitOnlyForTheirOwnEntries(t *testing.T) {
	type sent struct {
		m raft.Message
		// stub is 0 if the message uses the main stream.
		stub   uint64
		isLost bool
	}
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		var g Merger
		var all, onDetour []sent
		var delivered []raft.Message
		var lastArrival uint64
		for i := raft.Index(1); i <= 60 || len(onDetour) > 0; i++ {
			s := sent{m: entry(raft.GroupID(random.IntN(3)), i, 0, 1)}
			switch choice := random.IntN(3); {
			case i == 60 || (i < 60 && choice == 0):
				s.stub, s.isLost = g.Stubs()+1, i < 60 && random.IntN(4) == 0
				all = append(all, s)
				if !s.isLost {
					onDetour = append(onDetour, s)
				}
				delivered = append(delivered, g.Pass([]raft.Message{Stub(s.m)}, true)...)
			case choice == 1 && len(onDetour) > 0:
				lastArrival = onDetour[0].stub
				delivered, onDetour = g.Arrive(delivered, lastArrival, onDetour[0].m), onDetour[1:]
			default:
				all = append(all, s)
				delivered = append(delivered, g.Pass([]raft.Message{s.m}, false)...)
			}

			var got, want [3][]raft.Message
			var isBlocked [3]bool
			for _, s := range all {
				isBlocked[s.m.Group] = isBlocked[s.m.Group] || s.stub > lastArrival
				if !isBlocked[s.m.Group] && !s.isLost {
					want[s.m.Group] = append(want[s.m.Group], s.m)
				}
			}
			for _, m := range delivered {
				if len(m.Body.(*raft.AppendEntries).Entries) > 0 {
					got[m.Group] = append(got[m.Group], m)
				}
			}
			if !slices.EqualFunc(got[:], want[:], slices.Equal) {
				t.Fatalf("seed %d, step %d: got %v, want %v", seed, i, got, want)
			}
		}
		if g.IsWaiting() || g.HeldBytes() != 0 || len(g.held) != 0 {
			t.Fatalf("seed %d: at the end the merger is %+v, want it empty", seed, g)
		}
	}
}

func TestHeartbeatsAndVotesPassAStub(t *testing.T) {
	var g Merger
	large := entry(1, 8, 0, 1)
	g.Pass([]raft.Message{Stub(large)}, true)
	pass := func(term raft.Term, body, want raft.Body) {
		t.Helper()
		got := g.Pass([]raft.Message{{Group: 1, From: 1, To: 2, Term: term, Body: body}}, false)
		if len(got) != 1 || got[0].Term != term || !reflect.DeepEqual(got[0].Body, want) {
			t.Fatalf("for %+v, got %+v, want %+v", body, got, want)
		}
	}
	for round := range uint64(100) {
		pass(1, &raft.AppendEntries{PrevLogIndex: 8, PrevLogTerm: 1, LeaderCommit: 8, ReadRound: round, Sleep: true},
			&raft.AppendEntries{PrevLogIndex: 7, PrevLogTerm: 1, LeaderCommit: 8, ReadRound: round})
	}
	pass(3, &raft.RequestVote{}, &raft.RequestVote{})
	// The leader of term 2 has replaced entry 7, so the follower must not commit its own.
	last := &raft.AppendEntries{PrevLogIndex: 9, PrevLogTerm: 3, LeaderCommit: 9}
	pass(3, last, &raft.AppendEntries{LeaderCommit: 9})
	if got := g.Arrive(nil, 1, large); len(got) != 2 || got[0] != large || got[1].Body != last {
		t.Errorf("got %+v, want the entry and only the last heartbeat", got)
	}
}

func TestAHeldHeartbeatAfterAGapIsDropped(t *testing.T) {
	for next, want := range map[raft.Index]int{9: 2, 10: 1} {
		var g Merger
		large := entry(1, 8, 0, 1)
		g.Pass([]raft.Message{Stub(large)}, true)
		g.Pass([]raft.Message{Stub(entry(1, next, 0, 0))}, false)
		if got := g.Arrive(nil, 1, large); len(got) != want {
			t.Errorf("with a heartbeat before entry %d, %d messages are delivered, want %d", next, len(got), want)
		}
	}
}

func TestOnlyAContinuationPassesItsStub(t *testing.T) {
	var g Merger
	first, second, third := entry(1, 8, 0, 1), entry(1, 9, 0, 1), entry(1, 10, 0, 1)
	if g.ArriveEarly(1, first) {
		t.Fatal("the first message has passed its stub")
	}
	g.Pass([]raft.Message{Stub(first)}, true)
	g.Arrive(nil, 1, first)

	laterTerm := second
	laterTerm.Term++
	for what, m := range map[string]raft.Message{
		"an entry after a gap": third, "a repeated entry": first, "another group": entry(2, 9, 0, 1), "another term": laterTerm,
		"a vote": {Group: 1, Term: 1, Body: &raft.RequestVote{}},
	} {
		if g.ArriveEarly(2, m) {
			t.Fatalf("%s has passed its stub", what)
		}
	}
	if g.ArriveEarly(3, second) {
		t.Fatal("a message has skipped a number")
	}
	if !g.ArriveEarly(2, second) || !g.ArriveEarly(3, third) {
		t.Fatal("a continuation waits for its stub")
	}

	other := entry(2, 1, 0, 1)
	for i, m := range []raft.Message{second, third} {
		got := g.Pass([]raft.Message{other, Stub(m)}, true)
		if len(got) != 1 || got[0] != other || g.IsWaiting() || g.Stubs() != uint64(i+2) {
			t.Fatalf("after the late stub %d, got %+v and the merger %+v, want only the other group's entry", i+2, got, g)
		}
	}
	g.Pass([]raft.Message{Stub(other)}, true)
	if !g.IsWaiting() || g.ArriveEarly(5, entry(1, 11, 0, 1)) {
		t.Error("the next stub holds nothing back")
	}
}

func TestAContinuationOfSmallEntriesPassesItsStub(t *testing.T) {
	var g Merger
	first, next := entry(1, 8, 0, 1), entry(1, 11, 0, 1)
	g.Pass([]raft.Message{Stub(first)}, true)
	g.Pass([]raft.Message{entry(1, 9, 0, 1)}, false)
	g.Arrive(nil, 1, first)
	if g.ArriveEarly(2, next) {
		t.Fatal("entry 11 has passed entry 10")
	}
	g.Pass([]raft.Message{entry(1, 10, 0, 1), entry(2, 1, 0, 1)}, false)
	if !g.ArriveEarly(2, next) {
		t.Error("entry 11 waits for its stub, although entry 10 is delivered")
	}
}
