package routing

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// bench drives a router step by step. A test supplies the events, and inspects the router's output.
type bench struct {
	t     *testing.T
	r     *Router
	now   time.Time
	sends []Send
	ended []Delivery
	// refreshes counts how often the router has asked for a new map.
	refreshes int
	closed    []string
}

// testMap returns a map with four shards. The even ones belong to group 2, and the odd ones to group 3. Each group has
// a replica on each of three nodes.
func testMap(revision uint64) *shardmap.Map {
	m := &shardmap.Map{ClusterID: "c", Revision: revision}
	for id := raft.NodeID(1); id <= 3; id++ {
		m.Nodes = append(m.Nodes, shardmap.Node{ID: id, Addr: addrOf(id)})
	}
	for id := raft.GroupID(2); id <= 3; id++ {
		g := shardmap.Group{ID: id, Preferred: raft.NodeID(id) - 1}
		for n := raft.NodeID(1); n <= 3; n++ {
			g.Members = append(g.Members, shardmap.Member{Replica: raft.ReplicaID(n), Node: n})
		}
		m.Groups = append(m.Groups, g)
	}
	for s := range 4 {
		m.Shards = append(m.Shards, shardmap.Assignment{Group: raft.GroupID(2 + s%2), Generation: 1})
	}
	return m
}

func addrOf(id raft.NodeID) string { return fmt.Sprintf("node%d", id) }

// keyIn returns a key in the given shard.
func keyIn(shard shardmap.ShardID) []byte {
	for i := 0; ; i++ {
		if key := fmt.Appendf(nil, "key-%d", i); shardmap.Shard(key, 4) == shard {
			return key
		}
	}
}

func newBench(t *testing.T) *bench {
	b := emptyBench(t)
	b.do(func() { b.r.MapChanged(b.now, testMap(10)) })
	return b
}

func emptyBench(t *testing.T) *bench {
	random := rand.New(rand.NewPCG(1, 2))
	return &bench{t: t, r: New(Options{Rand: random.Uint64}), now: time.UnixMilli(1_700_000_000_000)}
}

// do runs a step and collects the router's output. Connections succeed at once.
func (b *bench) do(step func()) {
	step()
	for {
		var out Output
		b.r.Take(&out)
		b.sends = append(b.sends, out.Sends...)
		b.ended = append(b.ended, out.Deliveries...)
		b.closed = append(b.closed, out.Disconnect...)
		if out.Refresh {
			b.refreshes++
		}
		if len(out.Connect) == 0 {
			return
		}
		for _, to := range out.Connect {
			b.r.LinkUp(b.now, to.Addr)
		}
	}
}

func put(shard shardmap.ShardID) *flotillav1.Request {
	return &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: keyIn(shard)}}}}}
}

func get(shard shardmap.ShardID) *flotillav1.Request {
	return &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: keyIn(shard)}}}}}
}

func (b *bench) submit(q *flotillav1.Request) *Call { return b.submitIn(nil, q) }

func (b *bench) submitIn(lane *Lane, q *flotillav1.Request) *Call {
	c := &Call{Request: q, Deadline: b.now.Add(10 * time.Second), Lane: lane}
	b.do(func() { b.r.Submit(b.now, c) })
	return c
}

// sent checks that exactly one request was sent, to the given node. It removes and returns that request.
func (b *bench) sent(to raft.NodeID) *flotillav1.Request {
	b.t.Helper()
	if len(b.sends) != 1 {
		b.t.Fatalf("%d requests sent, want 1", len(b.sends))
	}
	s := b.sends[0]
	b.sends = nil
	if s.To.Addr != addrOf(to) {
		b.t.Fatalf("sent to %s, want node %d", s.To.Addr, to)
	}
	return s.Request
}

// expectQuiet checks that no request was sent and no call has ended.
func (b *bench) expectQuiet() {
	b.t.Helper()
	if len(b.sends) != 0 || len(b.ended) != 0 {
		b.t.Fatalf("%d requests sent and %d calls ended, want none", len(b.sends), len(b.ended))
	}
}

// answer responds to a request. The functions in edits may change the response.
func (b *bench) answer(q *flotillav1.Request, code flotillav1.Code, edits ...func(*flotillav1.Response)) {
	p := &flotillav1.Response{Id: q.GetId(), Code: code, Compared: true}
	for range q.GetOps() {
		p.Results = append(p.Results, &flotillav1.Result{Version: 1})
	}
	for _, m := range edits {
		m(p)
	}
	b.do(func() { b.r.Response(b.now, p) })
}

func leaderIs(id raft.NodeID) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) { p.LeaderNode, p.LeaderAddr = uint64(id), addrOf(id) }
}

func ownerIs(id raft.GroupID) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) { p.Group = uint64(id) }
}

// advanceTime advances the time until a request is sent or a call ends.
func (b *bench) advanceTime() {
	b.t.Helper()
	for range 100 {
		at := b.r.timers.next()
		if at.IsZero() {
			b.t.Fatal("nothing to wait for")
		}
		b.now = at
		b.do(func() { b.r.Tick(b.now) })
		if len(b.sends)+len(b.ended) > 0 {
			return
		}
	}
	b.t.Fatal("nothing happens")
}

// takeDelivery checks that exactly one call has ended. It removes and returns the delivery.
func (b *bench) takeDelivery() Delivery {
	b.t.Helper()
	if len(b.ended) != 1 {
		b.t.Fatalf("%d calls ended, want 1", len(b.ended))
	}
	d := b.ended[0]
	b.ended = nil
	return d
}

func (b *bench) expectFailure(reason Reason, possible bool) *Failure {
	b.t.Helper()
	d := b.takeDelivery()
	if d.Failure == nil {
		b.t.Fatalf("answered %v, want a failure", d.Response)
	}
	if d.Failure.Reason != reason || d.Failure.Possible != possible {
		b.t.Fatalf("failed with reason %d, possible %v; want %d, %v", d.Failure.Reason, d.Failure.Possible, reason, possible)
	}
	return d.Failure
}

func (b *bench) expectSuccess() {
	b.t.Helper()
	if d := b.takeDelivery(); d.Failure != nil {
		b.t.Fatalf("failed: %+v", *d.Failure)
	}
}

// expectSameNumber checks that the second request is a retry of the first, which is a write.
func expectSameNumber(t *testing.T, first, retry *flotillav1.Request) {
	t.Helper()
	if first.GetSession().GetClientId() != retry.GetSession().GetClientId() || first.GetSession().GetSeq() != retry.GetSession().GetSeq() || first.GetSession().GetSeq() == 0 {
		t.Fatalf("a retry changed its number from %v to %v", first.GetSession(), retry.GetSession())
	}
	if first.GetId() == retry.GetId() {
		t.Fatalf("two attempts share the id %d", first.GetId())
	}
}

func TestAWriteGoesToThePreferredLeaderFirst(t *testing.T) {
	b := newBench(t)
	b.submit(put(1))
	q := b.sent(2)
	if q.GetGroup() != 3 || q.GetShard() != 1 || q.GetSession().GetSeq() != 2 || q.GetSession().GetLowest() != 2 {
		t.Fatalf("sent %v", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
}

func TestANamedLeaderIsAskedAtOnceAndRemembered(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.sent(1)
	b.answer(first, flotillav1.Code_NOT_LEADER, leaderIs(3))
	again := b.sent(3)
	expectSameNumber(t, first, again)
	b.submit(get(2))
	// Shard 2 is in the same group, so its read goes to the same leader.
	b.sent(3)
}

func TestALateNotLeaderDoesNotUnseatTheNewLeader(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	slow := b.sent(1)
	b.submit(get(0))
	b.answer(b.sent(1), flotillav1.Code_NOT_LEADER, leaderIs(3))
	b.answer(b.sent(3), flotillav1.Code_OK)
	b.expectSuccess()
	b.answer(slow, flotillav1.Code_NOT_LEADER)
	b.sent(3)
}

func TestWithoutALeaderOtherMembersAreAskedAfterAWait(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_NOT_LEADER)
	b.expectQuiet()
	b.advanceTime()
	b.answer(b.sent(2), flotillav1.Code_NOT_LEADER)
	b.advanceTime()
	b.sent(3)
}

func TestNodesThatRedirectToEachOtherCauseNoTightLoop(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	requests := 0
	began := b.now
	for len(b.sends) > 0 {
		requests++
		if requests > 10 {
			t.Fatal("ten requests without a pause")
		}
		q := b.sends[0].Request
		other := raft.NodeID(2)
		if b.sends[0].To.Addr == addrOf(2) {
			other = 1
		}
		b.sends = nil
		b.answer(q, flotillav1.Code_NOT_LEADER, leaderIs(other))
	}
	if next := b.r.timers.next(); !next.After(began) {
		t.Fatalf("next try at %v, not after %v", next, began)
	}
}

func TestBusyWaitsOnTheSameRouteAndDoesNotLengthenOtherWaits(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.sent(1)
	q := first
	for range 100 {
		b.answer(q, flotillav1.Code_BUSY)
		b.advanceTime()
		if len(b.ended) > 0 {
			break
		}
		q = b.sent(1)
		expectSameNumber(t, first, q)
	}
	if q.GetId() < 50 {
		t.Fatalf("only %d attempts in ten seconds of busy", q.GetId())
	}
	began := b.now
	b.answer(q, flotillav1.Code_UNKNOWN)
	b.advanceTime()
	if waited := b.now.Sub(began); waited > failureWaitMin {
		t.Fatalf("the first wait after a failure took %v", waited)
	}
	b.answer(b.sent(1), flotillav1.Code_OK)
	b.expectSuccess()
}

func TestBusyUntilTheDeadlineIsADefiniteFailure(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_BUSY)
	b.now = c.Deadline
	b.do(func() { b.r.Tick(b.now) })
	f := b.expectFailure(ReasonDeadline, false)
	if f.Last != Cause(flotillav1.Code_BUSY) {
		t.Fatalf("the last cause is %v", f.Last)
	}
}

func TestMovedFollowsTheOwnerAndRefreshesTheMap(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.sent(1)
	refreshesBefore := b.refreshes
	b.answer(first, flotillav1.Code_MOVED, ownerIs(3))
	q := b.sent(2)
	if q.GetGroup() != 3 {
		t.Fatalf("asked group %d", q.GetGroup())
	}
	expectSameNumber(t, first, q)
	if b.refreshes == refreshesBefore {
		t.Fatal("the map was not asked for")
	}
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
}

// TestAResponseNamesTheShardsNextGroup checks that the next call goes to the group that a successful response has
// named.
func TestAResponseNamesTheShardsNextGroup(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_OK, ownerIs(3))
	b.expectSuccess()
	b.submit(put(0))
	if q := b.sent(2); q.GetGroup() != 3 {
		t.Errorf("group %d is asked", q.GetGroup())
	}
}

func TestMovedHoldsUntilAMapKnowsALaterOwner(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	b.answer(b.sent(1), flotillav1.Code_MOVED, ownerIs(3))
	b.answer(b.sent(2), flotillav1.Code_OK)
	b.expectSuccess()

	// This map is newer, but does not have the move yet.
	b.do(func() { b.r.MapChanged(b.now, testMap(11)) })
	if owner := b.r.routes.owner(0); owner != 3 {
		t.Fatalf("group %d after a map that knows nothing of the move", owner)
	}
	later := testMap(12)
	// The shard has moved back.
	later.Shards[0] = shardmap.Assignment{Group: 2, Generation: 3}
	b.do(func() { b.r.MapChanged(b.now, later) })
	if owner := b.r.routes.owner(0); owner != 2 {
		t.Fatalf("group %d after a map of a later generation", owner)
	}
}

// TestMovedToADeletedGroup covers a stale node that redirects to a group that is no longer in the map. Calls and
// watches return to the owner in the map.
func TestMovedToADeletedGroup(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_MOVED, ownerIs(9))
	// The router finds no route to group 9, and waits.
	b.advanceTime()
	b.answer(b.sent(1), flotillav1.Code_MOVED, ownerIs(9))
	var owners []raft.GroupID
	b.do(func() { owners = []raft.GroupID{b.r.Owner(0), b.r.Owner(0)} })
	if !slices.Equal(owners, []raft.GroupID{0, 2}) {
		t.Errorf("a watch is sent to groups %d", owners)
	}
	b.advanceTime()
	b.answer(b.sent(1), flotillav1.Code_OK)
	b.expectSuccess()
}

// TestMovedToAGroupThatDoesNotAnswer covers a node that announced a move and was cut off before the move happened. The
// call returns to the owner in the map.
func TestMovedToAGroupThatDoesNotAnswer(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_MOVED, ownerIs(3))
	for range 20 {
		q := b.sends[0].Request
		b.sends = nil
		if q.GetGroup() == 2 {
			b.answer(q, flotillav1.Code_OK)
			b.expectSuccess()
			return
		}
		b.answer(q, flotillav1.Code_UNAVAILABLE)
		if len(b.sends) == 0 {
			b.advanceTime()
		}
	}
	t.Fatal("the owner that the map has is not asked again")
}

// TestMovedToAGroupThatKnowsNothing covers a wrong redirect that no newer map will correct.
func TestMovedToAGroupThatKnowsNothing(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_MOVED, ownerIs(3))
	b.answer(b.sent(2), flotillav1.Code_MOVED)
	b.answer(b.sent(1), flotillav1.Code_OK)
	b.expectSuccess()
}

func TestTheHigherGenerationWinsOverANewerMap(t *testing.T) {
	b := newBench(t)
	ahead := testMap(20)
	ahead.Shards[0] = shardmap.Assignment{Group: 3, Generation: 5}
	b.do(func() { b.r.MapChanged(b.now, ahead) })
	b.do(func() { b.r.MapChanged(b.now, testMap(21)) })
	if owner := b.r.routes.owner(0); owner != 3 {
		t.Fatalf("got group %d, the owner in the older generation", owner)
	}
}

func TestMovedFromAnOutdatedAttemptIsIgnored(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	slow := b.sent(1)
	m := testMap(11)
	m.Shards[0] = shardmap.Assignment{Group: 3, Generation: 2}
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.answer(slow, flotillav1.Code_MOVED, ownerIs(9))
	if q := b.sent(2); q.GetGroup() != 3 {
		t.Fatalf("asked group %d", q.GetGroup())
	}
}

func TestABrokenConnectionSendsAllToAnotherMemberUnderTheirNumbers(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.submit(put(2))
	first, second := b.sends[0].Request, b.sends[1].Request
	b.sends = nil
	b.do(func() { b.r.LinkDown(b.now, addrOf(1), errors.New("reset"), nil) })
	if len(b.sends) != 2 {
		t.Fatalf("%d requests sent again", len(b.sends))
	}
	expectSameNumber(t, first, b.sends[0].Request)
	expectSameNumber(t, second, b.sends[1].Request)
	if b.sends[0].To.Addr == addrOf(1) {
		t.Fatal("the dead node was asked again")
	}
	b.sends = nil
	b.submit(get(0))
	if b.sends[0].To.Addr == addrOf(1) {
		t.Fatal("the next call still goes to the dead node: one failure must refresh the route")
	}
}

func TestADeadLeaderThatIsStillNamedIsNotAsked(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	b.sent(1)
	b.do(func() { b.r.LinkDown(b.now, addrOf(1), errors.New("reset"), nil) })
	b.answer(b.sent(2), flotillav1.Code_NOT_LEADER, leaderIs(1))
	b.expectQuiet()
	b.advanceTime()
	b.sent(3)
}

func TestWhetherAWriteMayHaveHappened(t *testing.T) {
	lost := func(b *bench, q *flotillav1.Request) {
		b.do(func() { b.r.LinkDown(b.now, addrOf(1), errors.New("reset"), nil) })
	}
	unsent := func(b *bench, q *flotillav1.Request) {
		b.do(func() { b.r.LinkDown(b.now, addrOf(1), errors.New("reset"), []uint64{q.GetId()}) })
	}
	code := func(code flotillav1.Code) func(*bench, *flotillav1.Request) {
		return func(b *bench, q *flotillav1.Request) { b.answer(q, code) }
	}
	for name, test := range map[string]struct {
		event    func(*bench, *flotillav1.Request)
		possible bool
	}{
		"lost":        {lost, true},
		"unsent":      {unsent, false},
		"busy":        {code(flotillav1.Code_BUSY), false},
		"not leader":  {code(flotillav1.Code_NOT_LEADER), false},
		"moved":       {code(flotillav1.Code_MOVED), false},
		"unavailable": {code(flotillav1.Code_UNAVAILABLE), false},
		"unknown":     {code(flotillav1.Code_UNKNOWN), true},
		"no quorum":   {code(flotillav1.Code_NO_QUORUM), false},
	} {
		t.Run(name, func(t *testing.T) {
			for _, q := range []*flotillav1.Request{put(0), get(0)} {
				b := newBench(t)
				c := b.submit(q)
				test.event(b, b.sent(1))
				// Refuse all retries, so that only the first attempt can have had an effect.
				for len(b.sends) > 0 {
					again := b.sends[0].Request
					b.sends = nil
					b.answer(again, flotillav1.Code_BUSY)
				}
				b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
				b.expectFailure(ReasonCancelled, test.possible && c.kind == kindWrite)
			}
		})
	}
}

// TestAWriteThatWaitedForALockHadNoEffect checks that such a write fails definitely. The group responds shortly before
// each attempt times out.
func TestAWriteThatWaitedForALockHadNoEffect(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	for len(b.ended) == 0 {
		q := b.sent(1)
		b.now = b.now.Add(time.Duration(q.TimeoutMs) * time.Millisecond * 9 / 10)
		b.answer(q, flotillav1.Code_BUSY, locked)
		b.advanceTime()
	}
	if f := b.expectFailure(ReasonDeadline, false); f.Last != CauseLocked || !b.now.Equal(c.Deadline) {
		t.Errorf("the last cause is %v, %v before the deadline", f.Last, c.Deadline.Sub(b.now))
	}
}

func TestAWriteUnderWayAtItsDeadlineMayHaveHappened(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	b.sent(1)
	b.now = c.Deadline
	b.do(func() { b.r.Tick(b.now) })
	f := b.expectFailure(ReasonDeadline, true)
	if f.Write.Seq != 2 || f.Write.Shard != 0 || f.Write.Client == 0 {
		t.Fatalf("the write has the ID %+v", f.Write)
	}
}

func TestAnUnreachableClusterIsADefiniteFailure(t *testing.T) {
	b := newBench(t)
	c := &Call{Request: put(0), Deadline: b.now.Add(time.Second)}
	b.r.Submit(b.now, c)
	for !b.now.After(c.Deadline) && len(b.ended) == 0 {
		var out Output
		b.r.Take(&out)
		b.ended = append(b.ended, out.Deliveries...)
		for _, to := range out.Connect {
			b.r.LinkDown(b.now, to.Addr, errors.New("refused"), nil)
		}
		if len(out.Connect) == 0 && !out.Wake.IsZero() {
			b.now = out.Wake
			b.r.Tick(b.now)
		}
	}
	f := b.expectFailure(ReasonDeadline, false)
	if f.Last != CauseUnsent {
		t.Fatalf("the last cause is %v", f.Last)
	}
}

func TestAnUnansweredWriteIsRetriedElsewhereWithTheSameNumber(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.sent(1)
	b.advanceTime()
	expectSameNumber(t, first, b.sent(2))
}

func TestAnExpiredSessionIsReplacedIfNothingCanHaveHappened(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.sent(1)
	b.answer(first, flotillav1.Code_SESSION_EXPIRED)
	q := b.sent(1)
	if q.GetSession().GetClientId() == first.GetSession().GetClientId() || q.GetSession().GetSeq() != 2 {
		t.Fatalf("renumbered from %v to %v", first.GetSession(), q.GetSession())
	}
}

func TestAnExpiredSessionEndsAWriteThatMayHaveHappened(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_UNKNOWN)
	b.advanceTime()
	b.answer(b.sent(1), flotillav1.Code_SESSION_EXPIRED)
	b.expectFailure(ReasonSessionExpired, true)
}

func TestAClockThatIsWrongEndsInAnError(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	for range renewalsMax + 1 {
		b.answer(b.sent(1), flotillav1.Code_SESSION_EXPIRED)
	}
	b.expectFailure(ReasonSessionExpired, false)
}

func TestSessionsAreRenewedAndOldNumbersFinishUnderTheOldOne(t *testing.T) {
	b := newBench(t)
	slow := &Call{Request: put(0), Deadline: b.now.Add(2 * time.Hour)}
	b.do(func() { b.r.Submit(b.now, slow) })
	first := b.sent(1)
	b.now = b.now.Add(51 * time.Minute)
	b.submit(put(0))
	renewed := b.sent(1)
	if renewed.GetSession().GetClientId() == first.GetSession().GetClientId() || renewed.GetSession().GetSeq() != 2 {
		t.Fatalf("after 51 minutes a write has %v", renewed.GetSession())
	}
	if b.now.UnixMilli() != renewed.GetSession().GetBirthMs() {
		t.Fatalf("the new session was born at %d", renewed.GetSession().GetBirthMs())
	}
	b.answer(first, flotillav1.Code_BUSY)
	b.advanceTime()
	expectSameNumber(t, first, b.sent(1))
}

func TestARefusedRequestEndsAtOnce(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.sent(1), flotillav1.Code_INVALID, func(p *flotillav1.Response) { p.Message = "too long" })
	if f := b.expectFailure(ReasonInvalid, false); f.Message != "too long" {
		t.Fatalf("the message is %q", f.Message)
	}
}

// TestOnlyTheDeadlineEndsACallThatMaySucceedYet leaves a group without a majority for minutes. The call must succeed
// when the group is back, or fail at its deadline. Meanwhile it must retry at a moderate rate.
func TestOnlyTheDeadlineEndsACallThatMaySucceedYet(t *testing.T) {
	for _, outage := range []time.Duration{4 * time.Minute, 6 * time.Minute} {
		b := newBench(t)
		start := b.now
		c := &Call{Request: put(0), Deadline: start.Add(5 * time.Minute)}
		b.do(func() { b.r.Submit(b.now, c) })
		attempts := 0
		for len(b.ended) == 0 {
			if len(b.sends) == 0 {
				b.advanceTime()
				continue
			}
			q := b.sends[0].Request
			b.sends = nil
			attempts++
			code := flotillav1.Code_NO_QUORUM
			if b.now.Sub(start) >= outage {
				code = flotillav1.Code_OK
			}
			b.answer(q, code)
		}
		waited := b.now.Sub(start)
		if perSecond := float64(attempts) / waited.Seconds(); perSecond < 5 || perSecond > 100 {
			t.Errorf("%d attempts in %v", attempts, waited)
		}
		if outage < 5*time.Minute {
			b.expectSuccess()
			if waited > outage+failureWaitMax {
				t.Errorf("answered %v after the group was back", waited-outage)
			}
			continue
		}
		if f := b.expectFailure(ReasonDeadline, false); f.Last != Cause(flotillav1.Code_NO_QUORUM) || !b.now.Equal(c.Deadline) {
			t.Errorf("ended after %v, the last cause is %v", waited, f.Last)
		}
	}
}

func TestCallsWaitForTheFirstMapInTheirOrder(t *testing.T) {
	b := emptyBench(t)
	b.submit(put(0))
	b.submit(put(0))
	b.expectQuiet()
	if b.refreshes == 0 {
		t.Fatal("no map was asked for")
	}
	b.do(func() { b.r.MapChanged(b.now, testMap(1)) })
	if len(b.sends) != 2 || b.sends[0].Request.GetSession().GetSeq() != 2 || b.sends[1].Request.GetSession().GetSeq() != 4 {
		t.Fatalf("sent %v", b.sends)
	}
}

func TestAShardWithoutOwnerWaitsForTheMap(t *testing.T) {
	b := emptyBench(t)
	m := testMap(1)
	m.Shards[0] = shardmap.Assignment{}
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.submit(put(0))
	b.expectQuiet()
	b.do(func() { b.r.MapChanged(b.now, testMap(2)) })
	b.sent(1)
}

func TestKeysInDifferentShardsAreRefusedUntilTheUpgradeIsFinished(t *testing.T) {
	b := newBench(t)
	q := put(0)
	q.Ops = append(q.Ops, put(1).Ops...)
	b.submit(q)
	if f := b.expectFailure(ReasonCrossShard, false); !strings.Contains(f.Message, "flotilla upgrade finish") || !strings.Contains(f.Message, "{tag}") {
		t.Errorf("the message is %q", f.Message)
	}
}

func TestAShardThatDoesNotExistIsRefused(t *testing.T) {
	b := newBench(t)
	for _, shard := range []uint64{4, 1 << 63, 1<<64 - 1} {
		b.submit(&flotillav1.Request{Shard: shard, Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{}}}}})
		if f := b.expectFailure(ReasonInvalid, false); !strings.Contains(f.Message, "does not exist") {
			t.Errorf("the message is %q", f.Message)
		}
	}
}

// TestAMapWithAnotherNumberOfShardsIsIgnored relies on the number of shards never changing. A map with another number
// cannot belong to this cluster, and calls in progress might use shards that it lacks.
func TestAMapWithAnotherNumberOfShardsIsIgnored(t *testing.T) {
	b := newBench(t)
	b.submit(put(3))
	smallerMap := testMap(11)
	smallerMap.Shards = smallerMap.Shards[:2]
	b.do(func() { b.r.MapChanged(b.now, smallerMap) })
	if r := b.r.Map().Revision; r != 10 {
		t.Errorf("routes by the map of revision %d", r)
	}
	b.do(func() { b.r.LinkDown(b.now, addrOf(b.sends[0].To.Node), nil, nil) })
}

func TestFollowerReadsGoRoundAndMayPreferANode(t *testing.T) {
	b := newBench(t)
	seen := make(map[string]bool)
	for range 3 {
		q := get(0)
		q.Follower = true
		b.submit(q)
		seen[b.sends[0].To.Addr] = true
		b.sends = nil
	}
	if len(seen) != 3 {
		t.Fatalf("three follower reads went to %v", seen)
	}
	b.r.options.PreferNode = 3
	for range 3 {
		q := get(0)
		q.Consistency = flotillav1.Consistency_STALE
		b.submit(q)
		b.sent(3)
	}
}

// TestReadsDoNotWaitForALostNode checks that the connected members serve follower reads while the router reconnects to
// a lost node. The node gets its share of reads again when it is back.
func TestReadsDoNotWaitForALostNode(t *testing.T) {
	b := newBench(t)
	read := func() {
		q := get(0)
		q.Follower = true
		b.r.Submit(b.now, &Call{Request: q, Deadline: b.now.Add(10 * time.Second)})
	}
	for range 3 {
		// These reads connect to all nodes.
		b.do(read)
	}
	b.sends = nil
	b.do(func() { b.r.LinkDown(b.now, addrOf(2), nil, nil) })
	b.sends = nil
	b.now = b.now.Add(time.Second)
	var connecting, sent []string
	for range 6 {
		read()
		var out Output
		b.r.Take(&out)
		for _, s := range out.Sends {
			sent = append(sent, s.To.Addr)
		}
		for _, to := range out.Connect {
			connecting = append(connecting, to.Addr)
		}
	}
	if len(sent) != 6 || slices.Contains(sent, addrOf(2)) {
		t.Errorf("while node 2 is connected, six reads went to %v", sent)
	}
	if !slices.Equal(connecting, []string{addrOf(2)}) {
		t.Errorf("connections were asked for to %v, want one to node 2", connecting)
	}
	b.do(func() { b.r.LinkUp(b.now, addrOf(2)) })
	for range 3 {
		b.do(read)
	}
	if !slices.ContainsFunc(b.sends, func(s Send) bool { return s.To.Addr == addrOf(2) }) {
		t.Error("node 2 is connected again, and gets no reads")
	}
}

func TestLearnersAreNotAsked(t *testing.T) {
	b := emptyBench(t)
	m := testMap(1)
	for i := range m.Groups[0].Members {
		m.Groups[0].Members[i].Learner = i != 1
	}
	b.do(func() { b.r.MapChanged(b.now, m) })
	for range 3 {
		q := get(0)
		q.Follower = true
		b.submit(q)
		b.sent(2)
	}
}

func TestAnOlderMapIsIgnored(t *testing.T) {
	b := newBench(t)
	for _, revision := range []uint64{9, 10} {
		m := testMap(revision)
		m.Nodes = nil
		b.do(func() { b.r.MapChanged(b.now, m) })
	}
	other := testMap(11)
	other.ClusterID = "other"
	other.Nodes = nil
	b.do(func() { b.r.MapChanged(b.now, other) })
	b.submit(get(0))
	b.sent(1)
}

func TestOneFailureRefreshesTheRoutesOfAllGroupsLedThere(t *testing.T) {
	b := newBench(t)
	for shard, leader := range []raft.NodeID{1, 2} {
		b.submit(get(shardmap.ShardID(shard)))
		q := b.sent(leader)
		if leader == 2 {
			// Node 1 now leads both groups.
			b.answer(q, flotillav1.Code_NOT_LEADER, leaderIs(1))
			q = b.sent(1)
		}
		b.answer(q, flotillav1.Code_OK)
		b.expectSuccess()
	}
	b.do(func() { b.r.LinkDown(b.now, addrOf(1), errors.New("reset"), nil) })
	// The reconnect delay has passed.
	b.now = b.now.Add(time.Minute)
	for shard := range shardmap.ShardID(2) {
		b.submit(get(shard))
		if to := b.sends[0].To.Addr; to == addrOf(1) {
			t.Errorf("shard %d still goes to the node that was lost", shard)
		}
		b.sends = nil
	}
}

func TestReconnectingIsPacedAndAnAnswerResetsThePace(t *testing.T) {
	b := newBench(t)
	connects := func(d time.Duration) (n int) {
		end := b.now.Add(d)
		c := &Call{Request: get(0), Deadline: end}
		b.r.Submit(b.now, c)
		for c.state != stateDone {
			var out Output
			b.r.Take(&out)
			for _, to := range out.Connect {
				n++
				b.r.LinkDown(b.now, to.Addr, errors.New("refused"), nil)
			}
			if len(out.Connect) == 0 {
				b.now = out.Wake
				b.r.Tick(b.now)
			}
		}
		return n
	}
	if n := connects(20 * time.Second); n < 60 || n > 200 {
		t.Fatalf("%d attempts to connect to three nodes in 20 s", n)
	}
	b.now = b.now.Add(time.Minute)
	b.ended = nil
	b.submit(get(0))
	to := b.sends[0].To.Addr
	b.answer(b.sends[0].Request, flotillav1.Code_OK)
	if l := b.r.links[to]; l.delay != 0 {
		t.Fatalf("after an answer a node is tried again after %v", l.delay)
	}
}

func TestQuickTriesComeBackAfterAWait(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	for round := range 3 {
		tries := 0
		for len(b.sends) > 0 {
			q := b.sends[0].Request
			b.sends = nil
			tries++
			b.answer(q, flotillav1.Code_UNAVAILABLE)
		}
		if tries != redirectsMax+1 {
			t.Fatalf("%d tries in round %d", tries, round)
		}
		b.advanceTime()
	}
}

func TestTheNumberOfAGivenUpWriteIsHeldForOutcome(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	b.sent(1)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	f := b.expectFailure(ReasonCancelled, true)
	b.submit(put(0))
	if q := b.sent(1); q.GetSession().GetLowest() != 2 || q.GetSession().GetSeq() != 4 {
		t.Fatalf("the next write has the session %v: Outcome would find nothing", q.GetSession())
	}
	b.r.Forget(f.Write)
	b.submit(put(0))
	if q := b.sent(1); q.GetSession().GetLowest() != 4 {
		t.Fatalf("after Forget, a write has the session %v", q.GetSession())
	}
}

func TestANodeThatLeftTheMapIsDisconnected(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	b.answer(b.sent(1), flotillav1.Code_OK)
	b.expectSuccess()
	m := testMap(11)
	m.Nodes = m.Nodes[1:]
	b.do(func() { b.r.MapChanged(b.now, m) })
	if len(b.closed) != 1 || b.closed[0] != addrOf(1) {
		t.Fatalf("disconnected %v", b.closed)
	}
}

func TestAConnectionThatIsSilentTwiceIsMadeAnew(t *testing.T) {
	for _, x := range []struct {
		name string
		// heard is true if other data arrives on the connection between the two timeouts.
		heard  bool
		closed int
	}{{"silent", false, 1}, {"slow", true, 0}} {
		t.Run(x.name, func(t *testing.T) {
			b := newBench(t)
			wait := func(deadline time.Duration) {
				c := &Call{Request: get(0), Deadline: b.now.Add(deadline)}
				b.do(func() { b.r.Submit(b.now, c) })
				b.now = c.Deadline
				b.do(func() { b.r.Tick(b.now) })
				b.expectFailure(ReasonDeadline, false)
			}
			wait(time.Second)
			wait(time.Second / 2)
			if len(b.closed) != 0 {
				t.Fatalf("given up after %v", time.Second/2)
			}
			if x.heard {
				b.do(func() { b.r.Heard(b.now, addrOf(1)) })
			}
			wait(time.Second)
			wait(time.Second / 2)
			if len(b.closed) != x.closed {
				t.Fatalf("disconnected %v", b.closed)
			}
			if x.closed > 0 {
				b.do(func() { b.r.LinkDown(b.now, addrOf(1), nil, nil) })
				b.sends = nil
				b.submit(get(0))
				// Another member is asked, because the leader may have changed.
				b.sent(2)
			}
		})
	}
}

func TestAnUnexpectedAnswerIsIgnored(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	q := b.sent(1)
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
	b.answer(q, flotillav1.Code_OK)
	b.answer(&flotillav1.Request{Id: 999}, flotillav1.Code_NOT_LEADER, leaderIs(3))
	b.expectQuiet()
}

func TestCancelAllEndsEveryCallAndStartsNone(t *testing.T) {
	b := newBench(t)
	var lane Lane
	for range 3 {
		b.submitIn(&lane, put(0))
	}
	b.submit(get(1))
	b.sends = nil
	b.do(func() { b.r.CancelAll(b.now, ReasonClosed) })
	if len(b.ended) != 4 || len(b.sends) != 0 || b.r.Calls() != 0 {
		t.Fatalf("%d ended, %d sent, %d left", len(b.ended), len(b.sends), b.r.Calls())
	}
	possible := 0
	for _, d := range b.ended {
		if d.Failure.Possible {
			possible++
		}
	}
	if possible != 1 {
		t.Fatalf("%d writes may have happened, one was sent", possible)
	}
}

func TestEveryCodeHasARule(t *testing.T) {
	for code := range flotillav1.Code_name {
		r := ruleFor(Cause(code))
		if code != int32(flotillav1.Code_INTERNAL) && r.next == stepGiveUp && r.mayHaveEffect {
			t.Errorf("%v falls through to the last rule", flotillav1.Code(code))
		}
	}
	if r := ruleFor(Cause(4711)); r.next != stepGiveUp || !r.mayHaveEffect {
		t.Error("a code of a newer server must end the call and leave its outcome open")
	}
}
