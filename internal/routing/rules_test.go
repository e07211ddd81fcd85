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
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// bench is a test bench, not a benchmark. It drives a router step by step: a test supplies the events, and inspects the
// router's output.
type bench struct {
	t          *testing.T
	r          *Router
	now        time.Time
	sends      []Send
	deliveries []Delivery
	// refreshes counts how often the router has asked for a new map.
	refreshes   int
	closedAddrs []string
	// checksSilence lets the router look after calls at silent nodes. Most tests leave it off, because their nodes answer
	// no probes.
	checksSilence bool
	// unreachable is an address whose connection is never made.
	unreachable string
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

// do calls the function event, which passes an event to the router, and collects the router's output. Connections
// succeed at once.
func (b *bench) do(event func()) {
	if !b.checksSilence {
		b.r.failover.checkAt = b.now.Add(time.Hour)
	}
	event()
	for {
		var out Output
		b.r.Take(&out)
		b.sends = append(b.sends, out.Sends...)
		b.deliveries = append(b.deliveries, out.Deliveries...)
		b.closedAddrs = append(b.closedAddrs, out.Disconnect...)
		if out.Refresh {
			b.refreshes++
		}
		if len(out.Connect) == 0 {
			return
		}
		for _, to := range out.Connect {
			if to.Addr != b.unreachable {
				b.r.LinkUp(b.now, to.Addr)
			}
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

// takeRequest checks that exactly one request was sent, to the given node. It removes and returns that request.
func (b *bench) takeRequest(node raft.NodeID) *flotillav1.Request {
	b.t.Helper()
	if len(b.sends) != 1 {
		b.t.Fatalf("%d requests sent, want 1", len(b.sends))
	}
	s := b.sends[0]
	b.sends = nil
	if s.To.Addr != addrOf(node) {
		b.t.Fatalf("sent to %s, want node %d", s.To.Addr, node)
	}
	return s.Request
}

// expectQuiet checks that no request was sent and no call has ended.
func (b *bench) expectQuiet() {
	b.t.Helper()
	if len(b.sends) != 0 || len(b.deliveries) != 0 {
		b.t.Fatalf("%d requests sent and %d calls ended, want none", len(b.sends), len(b.deliveries))
	}
}

// answer responds to a request. The functions in edits may change the response.
func (b *bench) answer(q *flotillav1.Request, code flotillav1.Code, edits ...func(*flotillav1.Response)) {
	p := &flotillav1.Response{Id: q.GetId(), Code: code, Compared: true}
	for range q.GetOps() {
		p.Results = append(p.Results, &flotillav1.Result{Version: 1})
	}
	for _, edit := range edits {
		edit(p)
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
		wakeAt := b.r.timers.next()
		if wakeAt.IsZero() {
			b.t.Fatal("the router has no timer to wait for")
		}
		b.now = wakeAt
		b.do(func() { b.r.Tick(b.now) })
		if len(b.sends)+len(b.deliveries) > 0 {
			return
		}
	}
	b.t.Fatal("after 100 ticks, no request was sent and no call has ended")
}

// takeDelivery checks that exactly one call has ended. It removes and returns the delivery.
func (b *bench) takeDelivery() Delivery {
	b.t.Helper()
	if len(b.deliveries) != 1 {
		b.t.Fatalf("%d calls ended, want 1", len(b.deliveries))
	}
	d := b.deliveries[0]
	b.deliveries = nil
	return d
}

// expectFailure checks that exactly one call has ended, and that it failed with the given Reason and Possible.
func (b *bench) expectFailure(reason Reason, mayHaveEffect bool) *Failure {
	b.t.Helper()
	d := b.takeDelivery()
	if d.Failure == nil {
		b.t.Fatalf("answered %v, want a failure", d.Response)
	}
	if d.Failure.Reason != reason || d.Failure.Possible != mayHaveEffect {
		b.t.Fatalf("failed with reason %d, possible %v; want %d, %v", d.Failure.Reason, d.Failure.Possible, reason, mayHaveEffect)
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
	q := b.takeRequest(2)
	if q.GetGroup() != 3 || q.GetShard() != 1 || q.GetSession().GetSeq() != 2 || q.GetSession().GetLowest() != 2 {
		t.Fatalf("sent %v, want group 3, shard 1, and Seq and Lowest 2", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
}

func TestANamedLeaderIsAskedAtOnceAndRemembered(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.takeRequest(1)
	b.answer(first, flotillav1.Code_NOT_LEADER, leaderIs(3))
	retry := b.takeRequest(3)
	expectSameNumber(t, first, retry)
	b.submit(get(2))
	// Shard 2 is in the same group, so its read goes to the same leader.
	b.takeRequest(3)
}

func TestARedirectIsNotTheCauseOfATimeout(t *testing.T) {
	for _, want := range []Cause{causeNone, CauseLocked} {
		b := newBench(t)
		c := b.submit(get(0))
		if want == CauseLocked {
			b.answer(b.takeRequest(1), flotillav1.Code_BUSY, func(p *flotillav1.Response) { p.Locked = true })
			b.advanceTime()
		}
		b.answer(b.takeRequest(1), flotillav1.Code_NOT_LEADER, leaderIs(3))
		b.takeRequest(3)
		b.do(func() { b.r.Cancel(b.now, c, ReasonDeadline) })
		if got := b.expectFailure(ReasonDeadline, false /* mayHaveEffect */).Last; got != want {
			t.Errorf("the cause is %q, want %q", got, want)
		}
	}
}

func TestALateNotLeaderDoesNotUnseatTheNewLeader(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	slowRead := b.takeRequest(1)
	b.submit(get(0))
	b.answer(b.takeRequest(1), flotillav1.Code_NOT_LEADER, leaderIs(3))
	b.answer(b.takeRequest(3), flotillav1.Code_OK)
	b.expectSuccess()
	b.answer(slowRead, flotillav1.Code_NOT_LEADER)
	b.takeRequest(3)
}

func TestWithoutALeaderOtherMembersAreAskedAfterAWait(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_NOT_LEADER)
	b.expectQuiet()
	b.advanceTime()
	b.answer(b.takeRequest(2), flotillav1.Code_NOT_LEADER)
	b.advanceTime()
	b.takeRequest(3)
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
		namedLeader := raft.NodeID(2)
		if b.sends[0].To.Addr == addrOf(2) {
			namedLeader = 1
		}
		b.sends = nil
		b.answer(q, flotillav1.Code_NOT_LEADER, leaderIs(namedLeader))
	}
	if next := b.r.timers.next(); !next.After(began) {
		t.Fatalf("next try at %v, not after %v", next, began)
	}
}

func TestBusyWaitsOnTheSameRouteAndDoesNotLengthenOtherWaits(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.takeRequest(1)
	q := first
	for range 100 {
		b.answer(q, flotillav1.Code_BUSY)
		b.advanceTime()
		if len(b.deliveries) > 0 {
			break
		}
		q = b.takeRequest(1)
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
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
}

func TestBusyUntilTheDeadlineIsADefiniteFailure(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_BUSY)
	b.now = c.Deadline
	b.do(func() { b.r.Tick(b.now) })
	f := b.expectFailure(ReasonDeadline, false /* mayHaveEffect */)
	if f.Last != Cause(flotillav1.Code_BUSY) {
		t.Fatalf("the last cause is %v, want busy", f.Last)
	}
}

// TestSlowReadOnlyCommandsGetLongerAttempts lets a node refuse the first attempt, and checks the timeout of the second.
func TestSlowReadOnlyCommandsGetLongerAttempts(t *testing.T) {
	const late = attemptTimeoutDefault * 9 / 10
	for _, tc := range []struct {
		name    string
		request *flotillav1.Request
		after   time.Duration
		code    flotillav1.Code
		message string
		wantMs  uint32
	}{
		{"timed out", command(true, 0, 1), late, flotillav1.Code_UNAVAILABLE, protocol.TimedOut, 4000},
		{"busy until the end", command(true, 0, 1), late, flotillav1.Code_BUSY, "", 4000},
		{"busy at once", command(true, 0, 1), time.Millisecond, flotillav1.Code_BUSY, "", 2000},
		{"no quorum", command(true, 0, 1), late, flotillav1.Code_UNAVAILABLE, "", 2000},
		{"plain read", get(0), late, flotillav1.Code_UNAVAILABLE, protocol.TimedOut, 2000},
	} {
		b := newBench(t)
		b.submit(tc.request)
		request := b.sends[0].Request
		b.sends = nil
		b.now = b.now.Add(tc.after)
		b.answer(request, tc.code, func(p *flotillav1.Response) { p.Message = tc.message })
		if len(b.sends) == 0 {
			b.advanceTime()
		}
		if got := b.sends[0].Request.GetTimeoutMs(); got != tc.wantMs {
			t.Errorf("%s: the second attempt has %d ms, want %d", tc.name, got, tc.wantMs)
		}
	}
}

func TestALastAttemptWithoutTimeDoesNotHideTheCause(t *testing.T) {
	const cause = protocol.DamagedPrefix + "shard 0 cannot be read"
	for _, tc := range []struct {
		// timeLeft is the call's remaining time when its attempts begin to time out.
		timeLeft time.Duration
		want     string
	}{
		{timeLeft: shortAttempt, want: cause},
		{timeLeft: 2 * shortAttempt, want: protocol.TimedOut},
	} {
		b := newBench(t)
		c := b.submit(get(0))
		for len(b.deliveries) == 0 {
			request := b.sends[0].Request
			b.sends = nil
			message := cause
			if c.Deadline.Sub(b.now) < tc.timeLeft {
				message = protocol.TimedOut
			}
			b.answer(request, flotillav1.Code_UNAVAILABLE, func(p *flotillav1.Response) { p.Message = message })
			if len(b.sends) == 0 {
				b.advanceTime()
			}
		}
		if got := b.expectFailure(ReasonDeadline, false).Message; got != tc.want {
			t.Errorf("with timeouts in the last %v, the call failed with %q, want %q", tc.timeLeft, got, tc.want)
		}
	}
}

func TestMovedFollowsTheOwnerAndRefreshesTheMap(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.takeRequest(1)
	refreshesBefore := b.refreshes
	b.answer(first, flotillav1.Code_MOVED, ownerIs(3))
	q := b.takeRequest(2)
	if q.GetGroup() != 3 {
		t.Fatalf("asked group %d, want 3", q.GetGroup())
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
	b.answer(b.takeRequest(1), flotillav1.Code_OK, ownerIs(3))
	b.expectSuccess()
	b.submit(put(0))
	if q := b.takeRequest(2); q.GetGroup() != 3 {
		t.Errorf("group %d is asked, want 3", q.GetGroup())
	}
}

func TestMovedHoldsUntilAMapKnowsALaterOwner(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	b.answer(b.takeRequest(1), flotillav1.Code_MOVED, ownerIs(3))
	b.answer(b.takeRequest(2), flotillav1.Code_OK)
	b.expectSuccess()

	// This map is newer, but does not have the move yet.
	b.do(func() { b.r.MapChanged(b.now, testMap(11)) })
	if owner := b.r.routes.owner(0); owner != 3 {
		t.Fatalf("the owner is group %d after a map without the move, want 3", owner)
	}
	newerMap := testMap(12)
	// The shard has moved back.
	newerMap.Shards[0] = shardmap.Assignment{Group: 2, Generation: 3}
	b.do(func() { b.r.MapChanged(b.now, newerMap) })
	if owner := b.r.routes.owner(0); owner != 2 {
		t.Fatalf("the owner is group %d after a map with a higher generation, want 2", owner)
	}
}

// TestMovedToADeletedGroup covers a stale node that redirects to a group that is no longer in the map. Calls and
// watches return to the owner in the map.
func TestMovedToADeletedGroup(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_MOVED, ownerIs(9))
	// The router finds no route to group 9, and waits.
	b.advanceTime()
	b.answer(b.takeRequest(1), flotillav1.Code_MOVED, ownerIs(9))
	var owners []raft.GroupID
	b.do(func() { owners = []raft.GroupID{b.r.Owner(0), b.r.Owner(0)} })
	if !slices.Equal(owners, []raft.GroupID{0, 2}) {
		t.Errorf("a watch is sent to groups %d, want 0 and then 2", owners)
	}
	b.advanceTime()
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
}

// TestMovedToAGroupThatDoesNotAnswer covers a node that announced a move and was cut off before the move happened. The
// call returns to the owner in the map.
func TestMovedToAGroupThatDoesNotAnswer(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_MOVED, ownerIs(3))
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
	b.answer(b.takeRequest(1), flotillav1.Code_MOVED, ownerIs(3))
	b.answer(b.takeRequest(2), flotillav1.Code_MOVED)
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
}

func TestTheHigherGenerationWinsOverANewerMap(t *testing.T) {
	b := newBench(t)
	movedMap := testMap(20)
	movedMap.Shards[0] = shardmap.Assignment{Group: 3, Generation: 5}
	b.do(func() { b.r.MapChanged(b.now, movedMap) })
	b.do(func() { b.r.MapChanged(b.now, testMap(21)) })
	if owner := b.r.routes.owner(0); owner != 3 {
		t.Fatalf("got group %d, the owner in the older generation", owner)
	}
}

func TestMovedFromAnOutdatedAttemptIsIgnored(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	slowRead := b.takeRequest(1)
	m := testMap(11)
	m.Shards[0] = shardmap.Assignment{Group: 3, Generation: 2}
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.answer(slowRead, flotillav1.Code_MOVED, ownerIs(9))
	if q := b.takeRequest(2); q.GetGroup() != 3 {
		t.Fatalf("asked group %d, want 3", q.GetGroup())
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
		t.Fatalf("%d requests sent again, want 2", len(b.sends))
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
	b.takeRequest(1)
	b.do(func() { b.r.LinkDown(b.now, addrOf(1), errors.New("reset"), nil) })
	b.answer(b.takeRequest(2), flotillav1.Code_NOT_LEADER, leaderIs(1))
	b.expectQuiet()
	b.advanceTime()
	b.takeRequest(3)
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
		event         func(*bench, *flotillav1.Request)
		mayHaveEffect bool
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
				test.event(b, b.takeRequest(1))
				// Refuse all retries, so that only the first attempt can have had an effect.
				for len(b.sends) > 0 {
					retry := b.sends[0].Request
					b.sends = nil
					b.answer(retry, flotillav1.Code_BUSY)
				}
				b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
				b.expectFailure(ReasonCancelled, test.mayHaveEffect && c.kind == kindWrite)
			}
		})
	}
}

// TestAWriteThatWaitedForALockHadNoEffect checks that such a write fails definitely. The group responds shortly before
// each attempt times out.
func TestAWriteThatWaitedForALockHadNoEffect(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	for len(b.deliveries) == 0 {
		q := b.takeRequest(1)
		b.now = b.now.Add(time.Duration(q.TimeoutMs) * time.Millisecond * 9 / 10)
		b.answer(q, flotillav1.Code_BUSY, keyIsLocked)
		b.advanceTime()
	}
	if f := b.expectFailure(ReasonDeadline, false /* mayHaveEffect */); f.Last != CauseLocked || !b.now.Equal(c.Deadline) {
		t.Errorf("the last cause is %v, %v before the deadline; want a lock conflict, at the deadline", f.Last, c.Deadline.Sub(b.now))
	}
}

func TestAWriteUnderWayAtItsDeadlineMayHaveHappened(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	b.takeRequest(1)
	b.now = c.Deadline
	b.do(func() { b.r.Tick(b.now) })
	f := b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
	if f.Write.Seq != 2 || f.Write.Shard != 0 || f.Write.Client == 0 {
		t.Fatalf("the write has the ID %+v, want number 2 in shard 0", f.Write)
	}
}

func TestAnUnreachableClusterIsADefiniteFailure(t *testing.T) {
	b := newBench(t)
	c := &Call{Request: put(0), Deadline: b.now.Add(time.Second)}
	b.r.Submit(b.now, c)
	for !b.now.After(c.Deadline) && len(b.deliveries) == 0 {
		var out Output
		b.r.Take(&out)
		b.deliveries = append(b.deliveries, out.Deliveries...)
		for _, to := range out.Connect {
			b.r.LinkDown(b.now, to.Addr, errors.New("refused"), nil)
		}
		if len(out.Connect) == 0 && !out.Wake.IsZero() {
			b.now = out.Wake
			b.r.Tick(b.now)
		}
	}
	f := b.expectFailure(ReasonDeadline, false /* mayHaveEffect */)
	if f.Last != CauseUnsent {
		t.Fatalf("the last cause is %v, want an unreachable node", f.Last)
	}
}

func TestAnUnansweredWriteIsRetriedElsewhereWithTheSameNumber(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.takeRequest(1)
	b.advanceTime()
	expectSameNumber(t, first, b.takeRequest(2))
}

func TestAnExpiredSessionIsReplacedIfNothingCanHaveHappened(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	first := b.takeRequest(1)
	b.answer(first, flotillav1.Code_SESSION_EXPIRED)
	q := b.takeRequest(1)
	if q.GetSession().GetClientId() == first.GetSession().GetClientId() || q.GetSession().GetSeq() != 2 {
		t.Fatalf("renumbered from %v to %v, want the first number of a new session", first.GetSession(), q.GetSession())
	}
}

func TestAnExpiredSessionEndsAWriteThatMayHaveHappened(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_UNKNOWN)
	b.advanceTime()
	b.answer(b.takeRequest(1), flotillav1.Code_SESSION_EXPIRED)
	b.expectFailure(ReasonSessionExpired, true /* mayHaveEffect */)
}

// TestAClockThatIsWrongEndsInAnError checks that a write fails if the group refuses every new session as expired.
func TestAClockThatIsWrongEndsInAnError(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	for range renewalsMax + 1 {
		b.answer(b.takeRequest(1), flotillav1.Code_SESSION_EXPIRED)
	}
	b.expectFailure(ReasonSessionExpired, false /* mayHaveEffect */)
}

func TestSessionsAreRenewedAndOldNumbersFinishUnderTheOldOne(t *testing.T) {
	b := newBench(t)
	slowCall := &Call{Request: put(0), Deadline: b.now.Add(2 * time.Hour)}
	b.do(func() { b.r.Submit(b.now, slowCall) })
	first := b.takeRequest(1)
	b.now = b.now.Add(51 * time.Minute)
	b.submit(put(0))
	renewed := b.takeRequest(1)
	if renewed.GetSession().GetClientId() == first.GetSession().GetClientId() || renewed.GetSession().GetSeq() != 2 {
		t.Fatalf("after 51 minutes a write has %v, want the first number of a new session", renewed.GetSession())
	}
	if b.now.UnixMilli() != renewed.GetSession().GetBirthMs() {
		t.Fatalf("the new session was born at %d, want the current time", renewed.GetSession().GetBirthMs())
	}
	b.answer(first, flotillav1.Code_BUSY)
	b.advanceTime()
	expectSameNumber(t, first, b.takeRequest(1))
}

func TestARefusedRequestEndsAtOnce(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_INVALID, func(p *flotillav1.Response) { p.Message = "too long" })
	if f := b.expectFailure(ReasonInvalid, false /* mayHaveEffect */); f.Message != "too long" {
		t.Fatalf("the message is %q, want that of the response", f.Message)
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
		for len(b.deliveries) == 0 {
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
			t.Errorf("%d attempts in %v, want 5 to 100 a second", attempts, waited)
		}
		if outage < 5*time.Minute {
			b.expectSuccess()
			if waited > outage+failureWaitMax {
				t.Errorf("answered %v after the group was back", waited-outage)
			}
			continue
		}
		if f := b.expectFailure(ReasonDeadline, false /* mayHaveEffect */); f.Last != Cause(flotillav1.Code_NO_QUORUM) || !b.now.Equal(c.Deadline) {
			t.Errorf("ended after %v, the last cause is %v; want the deadline, and no quorum", waited, f.Last)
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
		t.Fatalf("sent %v, want two writes with the numbers 2 and 4", b.sends)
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
	b.takeRequest(1)
}

func TestAShardThatDoesNotExistIsRefused(t *testing.T) {
	b := newBench(t)
	for _, shard := range []uint64{4, 1 << 63, 1<<64 - 1} {
		b.submit(&flotillav1.Request{Shard: shard, Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{}}}}})
		if f := b.expectFailure(ReasonInvalid, false /* mayHaveEffect */); !strings.Contains(f.Message, "does not exist") {
			t.Errorf("the message is %q, want it to say that the shard does not exist", f.Message)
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
		t.Errorf("the router uses the map of revision %d, want 10", r)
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
		t.Fatalf("three follower reads went to %v, want three different nodes", seen)
	}
	b.r.options.PreferNode = 3
	for range 3 {
		q := get(0)
		q.Consistency = flotillav1.Consistency_STALE
		b.submit(q)
		b.takeRequest(3)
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
	var connectAddrs, readAddrs []string
	for range 6 {
		read()
		var out Output
		b.r.Take(&out)
		for _, s := range out.Sends {
			readAddrs = append(readAddrs, s.To.Addr)
		}
		for _, to := range out.Connect {
			connectAddrs = append(connectAddrs, to.Addr)
		}
	}
	if len(readAddrs) != 6 || slices.Contains(readAddrs, addrOf(2)) {
		t.Errorf("while the router reconnects to node 2, the reads went to %v, want six to other nodes", readAddrs)
	}
	if !slices.Equal(connectAddrs, []string{addrOf(2)}) {
		t.Errorf("connections were asked for to %v, want one to node 2", connectAddrs)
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
		b.takeRequest(2)
	}
}

func TestAnOlderMapIsIgnored(t *testing.T) {
	b := newBench(t)
	for _, revision := range []uint64{9, 10} {
		m := testMap(revision)
		m.Nodes = nil
		b.do(func() { b.r.MapChanged(b.now, m) })
	}
	otherClusterMap := testMap(11)
	otherClusterMap.ClusterID = "other"
	otherClusterMap.Nodes = nil
	b.do(func() { b.r.MapChanged(b.now, otherClusterMap) })
	b.submit(get(0))
	b.takeRequest(1)
}

func TestOneFailureRefreshesTheRoutesOfAllGroupsLedThere(t *testing.T) {
	b := newBench(t)
	for shard, leader := range []raft.NodeID{1, 2} {
		b.submit(get(shardmap.ShardID(shard)))
		q := b.takeRequest(leader)
		if leader == 2 {
			// Node 1 now leads both groups.
			b.answer(q, flotillav1.Code_NOT_LEADER, leaderIs(1))
			q = b.takeRequest(1)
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
	countConnects := func(d time.Duration) (n int) {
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
	if n := countConnects(20 * time.Second); n < 60 || n > 200 {
		t.Fatalf("%d attempts to connect to three nodes in 20 s, want 60 to 200", n)
	}
	b.now = b.now.Add(time.Minute)
	b.deliveries = nil
	b.submit(get(0))
	addr := b.sends[0].To.Addr
	b.answer(b.sends[0].Request, flotillav1.Code_OK)
	if l := b.r.links[addr]; l.delay != 0 {
		t.Fatalf("after an answer a node is tried again after %v", l.delay)
	}
}

// TestQuickTriesComeBackAfterAWait checks that each backoff allows redirectsMax immediate retries again.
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
			t.Fatalf("%d tries in round %d, want %d", tries, round, redirectsMax+1)
		}
		b.advanceTime()
	}
}

func TestTheNumberOfAGivenUpWriteIsHeldForOutcome(t *testing.T) {
	b := newBench(t)
	c := b.submit(put(0))
	b.takeRequest(1)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	f := b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	b.submit(put(0))
	if q := b.takeRequest(1); q.GetSession().GetLowest() != 2 || q.GetSession().GetSeq() != 4 {
		t.Fatalf("the next write has the session %v, want Lowest 2, so that Outcome can find the first write", q.GetSession())
	}
	b.r.Forget(f.Write)
	b.submit(put(0))
	if q := b.takeRequest(1); q.GetSession().GetLowest() != 4 {
		t.Fatalf("after Forget, a write has the session %v, want Lowest 4", q.GetSession())
	}
}

func TestANodeThatLeftTheMapIsDisconnected(t *testing.T) {
	b := newBench(t)
	b.submit(get(0))
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
	m := testMap(11)
	m.Nodes = m.Nodes[1:]
	b.do(func() { b.r.MapChanged(b.now, m) })
	if len(b.closedAddrs) != 1 || b.closedAddrs[0] != addrOf(1) {
		t.Fatalf("disconnected %v, want node 1", b.closedAddrs)
	}
}

func TestAConnectionThatIsSilentTwiceIsMadeAnew(t *testing.T) {
	for _, test := range []struct {
		name string
		// dataArrives is true if other data arrives on the connection between the two timeouts.
		dataArrives bool
		wantCloses  int
	}{
		{name: "silent", dataArrives: false, wantCloses: 1},
		{name: "slow", dataArrives: true, wantCloses: 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			b := newBench(t)
			timeOutRead := func(timeout time.Duration) {
				c := &Call{Request: get(0), Deadline: b.now.Add(timeout)}
				b.do(func() { b.r.Submit(b.now, c) })
				b.now = c.Deadline
				b.do(func() { b.r.Tick(b.now) })
				b.expectFailure(ReasonDeadline, false /* mayHaveEffect */)
			}
			timeOutRead(time.Second)
			timeOutRead(time.Second / 2)
			if len(b.closedAddrs) != 0 {
				t.Fatalf("the connection was given up after only %v of silence", time.Second/2)
			}
			if test.dataArrives {
				b.do(func() { b.r.Heard(b.now, addrOf(1)) })
			}
			timeOutRead(time.Second)
			timeOutRead(time.Second / 2)
			if len(b.closedAddrs) != test.wantCloses {
				t.Fatalf("disconnected %v, want %d connections", b.closedAddrs, test.wantCloses)
			}
			if test.wantCloses > 0 {
				b.do(func() { b.r.LinkDown(b.now, addrOf(1), nil, nil) })
				b.sends = nil
				b.submit(get(0))
				// Another member is asked, because the leader may have changed.
				b.takeRequest(2)
			}
		})
	}
}

func TestAnUnexpectedAnswerIsIgnored(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	q := b.takeRequest(1)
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
	if len(b.deliveries) != 4 || len(b.sends) != 0 || b.r.Calls() != 0 {
		t.Fatalf("%d calls ended, %d requests were sent, and %d calls are left; want 4, 0 and 0", len(b.deliveries), len(b.sends), b.r.Calls())
	}
	inDoubtCount := 0
	for _, d := range b.deliveries {
		if d.Failure.Possible {
			inDoubtCount++
		}
	}
	if inDoubtCount != 1 {
		t.Fatalf("%d writes have an unknown outcome, want only the one that was sent", inDoubtCount)
	}
}

func TestEveryCodeHasARule(t *testing.T) {
	for code := range flotillav1.Code_name {
		r := ruleFor(Cause(code))
		if code != int32(flotillav1.Code_INTERNAL) && r.next == actionGiveUp && r.mayHaveEffect {
			t.Errorf("%v falls through to the last rule", flotillav1.Code(code))
		}
	}
	if r := ruleFor(Cause(4711)); r.next != actionGiveUp || !r.mayHaveEffect {
		t.Error("a code of a newer server must end the call and leave its outcome open")
	}
}

func TestAFailureHasTheKindOfItsRefusal(t *testing.T) {
	b := newBench(t)
	c := b.submit(get(0))
	for len(b.deliveries) == 0 {
		request, kind := b.sends[0].Request, refusals.Damaged
		b.sends = nil
		if c.Deadline.Sub(b.now) < shortAttempt {
			kind = refusals.TimedOut
		}
		b.answer(request, flotillav1.Code_UNAVAILABLE, func(p *flotillav1.Response) { p.Message, p.Refusal = "other words", refusals.Detail(kind) })
		if len(b.sends) == 0 {
			b.advanceTime()
		}
	}
	if got := refusals.OfTag(b.expectFailure(ReasonDeadline, false)); got != refusals.Damaged {
		t.Errorf("the failure has the kind %v, want %v", got, refusals.Damaged)
	}
}
