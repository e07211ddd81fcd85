package routing

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

var (
	seedFlag  = flag.Uint64("seed", 0, "run only this seed of the simulation")
	seedsFlag = flag.Int("seeds", 0, "how many seeds of the simulation to run; 0 means the default")
)

// TestSimulation drives a router through a hostile cluster, and checks the package's promises for every seed. Leaders
// change, shards move, responses get lost, proposals commit late, sessions expire, clocks jump, and the client crashes.
// Connections break, and some requests on them still arrive.
//
// Some calls use several shards; see simtxn_test.go. For frames and spread requests, see simframes_test.go.
func TestSimulation(t *testing.T) {
	if *seedFlag != 0 {
		simulate(t, *seedFlag)
		return
	}
	for seed := uint64(1); seed <= uint64(cmp.Or(*seedsFlag, size.Choose(t, 50, 150))); seed++ {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) { simulate(t, seed) }) {
			t.Fatalf("replay: go test ./internal/routing -run 'TestSimulation$' -seed %d", seed)
		}
	}
}

// simCall is what the simulation knows of a call.
type simCall struct {
	call *Call
	// tag names the call, and is the value that it writes.
	tag     string
	isWrite bool
	// compareFails is true if the call has a compare that does not hold.
	compareFails bool
	// lane is the index of the call's lane, or -1.
	lane   int
	shards []shardmap.ShardID
	// lanePositions holds the call's position in its lane for each of its shards.
	lanePositions []int
	beganAt       time.Time
	hasEnded      bool
	// endedAt is when the call ended.
	endedAt  time.Time
	delivery Delivery
}

// result returns the call's result in the shard c.shards[i].
func (c *simCall) result(i int) *flotillav1.Result { return c.delivery.Response.GetResults()[i] }

// simShard is the true state of a shard, whichever group serves it. It has the log of the values that were written, and
// the response to each write, with which it detects retries.
type simShard struct {
	log []string
	// answers maps a client and a number to the version that was written.
	answers map[uint64]map[uint64]int
	// frames holds the responses to frames. For a frame, answers has an index into frames instead of a version.
	frames     [][]byte
	lowest     map[uint64]uint64
	expired    map[uint64]bool
	owner      raft.GroupID
	generation shardmap.Generation
	// lock is nil unless the shard's key is locked.
	lock *simIntent
}

type simEvent struct {
	dueAt time.Time
	seq   int
	do    func()
}

type simulation struct {
	t       *testing.T
	random  *rand.Rand
	router  *Router
	now     time.Time
	events  []simEvent
	seq     int
	shards  []*simShard
	leaders map[raft.GroupID]raft.NodeID
	// groupAhead says how far each group's clock is ahead.
	groupAhead map[raft.GroupID]time.Duration
	// clientAhead is how far the client's clock is ahead.
	clientAhead time.Duration
	// links maps an address to the epoch, or serial number, of its connection. The value is 0 while the connection is
	// down.
	links      map[string]int
	pendingIDs map[string][]uint64
	// unsentIDs holds the IDs of the requests that were reported as unsent.
	unsentIDs   map[uint64]bool
	epoch       int
	mapRevision uint64
	calls       []*simCall
	lanes       []*Lane
	laneLengths map[[2]int]int
	hostile     bool
	// extraDelay is an additional delay for each message.
	extraDelay time.Duration
	txns       simTxns

	// firstAttempts holds the first attempt of each number whose request has operations.
	firstAttempts map[simNumber]*flotillav1.Request
}

const simGroups = 2

var simBegin = time.UnixMilli(1_700_000_000_000)

func simulate(t *testing.T, seed uint64) {
	s := newSimulation(t, seed)
	const calls, bursts, burstCalls = 250, 15, 6
	for i := range calls {
		s.schedule(time.Duration(s.random.IntN(8000))*time.Millisecond, func() { s.submit(i) })
	}
	for i := range bursts {
		s.schedule(time.Duration(s.random.IntN(8000))*time.Millisecond, func() { s.burst(calls+i*burstCalls, burstCalls) })
	}
	for range 90 {
		s.schedule(time.Duration(s.random.IntN(8000))*time.Millisecond, s.injectFault)
	}
	if s.random.IntN(4) == 0 {
		s.schedule(time.Duration(s.random.IntN(8000))*time.Millisecond, s.crash)
	}
	s.schedule(9*time.Second, func() { s.hostile = false })
	s.run()
	s.check()
}

// TestTransactionsOverASlowConnection checks that participants do not abort a transaction before a slow client can
// decide it.
func TestTransactionsOverASlowConnection(t *testing.T) {
	s := newSimulation(t, 1)
	s.hostile = false
	s.extraDelay = 400 * time.Millisecond
	// Run until the router has a map.
	s.run()
	s.router.options.AttemptTimeout = attemptTimeoutDefault
	c := &simCall{tag: "slow", isWrite: true, lane: -1, shards: []shardmap.ShardID{0, 1}, beganAt: s.now}
	c.call = &Call{Request: puts(c.shards...), Deadline: s.now.Add(time.Minute), Owner: c}
	for _, op := range c.call.Request.Ops {
		op.GetPut().Value = []byte(c.tag)
	}
	s.calls = append(s.calls, c)
	s.router.Submit(s.now, c.call)
	s.run()
	s.check()
	if askCount := s.txns.counts["ask"]; askCount > 0 {
		t.Errorf("participants asked the home %d times", askCount)
	}
}

func newSimulation(t *testing.T, seed uint64) *simulation {
	random := rand.New(rand.NewPCG(seed, 77))
	s := &simulation{
		t:           t,
		random:      random,
		now:         simBegin,
		leaders:     map[raft.GroupID]raft.NodeID{2: 1, 3: 2},
		groupAhead:  make(map[raft.GroupID]time.Duration),
		links:       make(map[string]int),
		pendingIDs:  make(map[string][]uint64),
		unsentIDs:   make(map[uint64]bool),
		lanes:       []*Lane{{}, {}, {}},
		laneLengths: make(map[[2]int]int),
		hostile:     true,
		txns:        newSimTxns(),

		firstAttempts: make(map[simNumber]*flotillav1.Request),
	}
	s.restart()
	for i := range 4 {
		s.shards = append(s.shards, &simShard{
			answers:    make(map[uint64]map[uint64]int),
			lowest:     make(map[uint64]uint64),
			expired:    make(map[uint64]bool),
			owner:      raft.GroupID(2 + i%simGroups),
			generation: 1,
		})
	}
	s.schedule(time.Millisecond, s.publishMap)
	return s
}

// trace logs what happens if a seed is replayed.
func (s *simulation) trace(format string, args ...any) {
	s.t.Helper()
	if *seedFlag != 0 {
		s.t.Logf(fmt.Sprint(s.now.Sub(simBegin))+" "+format, args...)
	}
}

func (s *simulation) restart() {
	s.router = New(Options{
		Rand:   s.random.Uint64,
		Births: func(now time.Time) int64 { return now.Add(s.clientAhead).UnixMilli() },
		// The timeout allows for locks, because all calls use the same four keys.
		AttemptTimeout: 500 * time.Millisecond,
		RenewAfter:     3 * time.Second,
		FrameCalls:     1 + s.random.IntN(frameCallsDefault),
	})
}

// crash replaces the client. Requests that it has sent may still arrive.
func (s *simulation) crash() {
	for _, c := range s.calls {
		if !c.hasEnded {
			c.hasEnded = true
			c.endedAt = s.now
			c.delivery = Delivery{Failure: &Failure{Reason: ReasonClosed, Possible: c.isWrite}}
		}
	}
	s.links, s.pendingIDs, s.unsentIDs = make(map[string]int), make(map[string][]uint64), make(map[uint64]bool)
	for range 3 {
		s.lanes = append(s.lanes, new(Lane))
	}
	s.restart()
	s.publishMap()
}

func (s *simulation) schedule(d time.Duration, do func()) {
	s.seq++
	e := simEvent{dueAt: s.now.Add(d), seq: s.seq, do: do}
	index, _ := slices.BinarySearchFunc(s.events, e, func(a, b simEvent) int {
		if c := a.dueAt.Compare(b.dueAt); c != 0 {
			return c
		}
		return a.seq - b.seq
	})
	s.events = slices.Insert(s.events, index, e)
}

func (s *simulation) shortDelay() time.Duration {
	return time.Duration(s.random.IntN(3000)) * time.Microsecond
}

// chance returns true with the given probability, but only while faults are enabled.
func (s *simulation) chance(percent int) bool {
	return s.hostile && s.random.IntN(100) < percent
}

// run processes events and timers until none is left.
func (s *simulation) run() {
	for steps := 0; ; steps++ {
		if steps > 500_000 {
			s.t.Fatal("the simulation does not end")
		}
		s.takeOutput()
		wake := s.router.timers.next()
		switch {
		case len(s.events) > 0 && (wake.IsZero() || !s.events[0].dueAt.After(wake)):
			e := s.events[0]
			s.events = s.events[1:]
			s.now = e.dueAt
			e.do()
		case !wake.IsZero():
			s.now = wake
			s.router.Tick(s.now)
		default:
			return
		}
		s.checkNumbers()
	}
}

func (s *simulation) takeOutput() {
	var out Output
	s.router.Take(&out)
	for _, to := range out.Connect {
		s.connect(to.Addr)
	}
	for _, addr := range out.Disconnect {
		s.schedule(s.shortDelay(), func() { s.breakLink(addr) })
	}
	for _, send := range out.Sends {
		s.send(send)
	}
	for _, d := range out.Deliveries {
		c := d.Call.Owner.(*simCall)
		if c.hasEnded {
			s.t.Fatalf("%s was delivered twice", c.tag)
		}
		if s.now.After(c.call.Deadline) {
			s.t.Fatalf("%s was delivered %v after its deadline", c.tag, s.now.Sub(c.call.Deadline))
		}
		c.hasEnded = true
		c.endedAt = s.now
		c.delivery = d
		s.trace("%s ended: %v, %+v", c.tag, d.Response, d.Failure)
	}
	if out.Refresh {
		s.schedule(s.shortDelay(), s.publishMap)
	}
}

func (s *simulation) publishMap() {
	s.mapRevision++
	m := testMap(s.mapRevision)
	for i, shard := range s.shards {
		if s.chance(30) {
			// The controller does not know about the shard's last move yet.
			continue
		}
		m.Shards[i] = shardmap.Assignment{Group: shard.owner, Generation: shard.generation}
	}
	s.router.MapChanged(s.now, m)
}

func (s *simulation) anyShard() []shardmap.ShardID {
	return []shardmap.ShardID{shardmap.ShardID(s.random.IntN(len(s.shards)))}
}

// submit submits a random call. i becomes part of its tag.
func (s *simulation) submit(i int) {
	var shards []shardmap.ShardID
	if s.random.IntN(3) > 0 {
		shards = s.anyShard()
	}
	for len(shards) == 0 {
		for id := range s.shards {
			if s.random.IntN(2) == 0 {
				shards = append(shards, shardmap.ShardID(id))
			}
		}
	}
	s.begin(i, s.random.IntN(4)-1, shards, s.random.IntN(3) > 0)
}

func (s *simulation) begin(i, lane int, shards []shardmap.ShardID, isWrite bool) {
	c := &simCall{tag: fmt.Sprintf("w%d", i), isWrite: isWrite, lane: lane, shards: shards, beganAt: s.now}
	q := gets(c.shards...)
	if c.isWrite {
		q = puts(c.shards...)
		for _, op := range q.Ops {
			op.GetPut().Value = []byte(c.tag)
		}
		if len(c.shards) > 1 && s.random.IntN(5) == 0 {
			c.compareFails = s.random.IntN(2) == 0
			q.Compares = append(q.Compares, simCompare(c.shards[s.random.IntN(len(c.shards))], !c.compareFails))
		}
	} else if c.lane < 0 {
		q.Follower = s.random.IntN(2) == 0
	}
	q.Spread = s.choosesSpread(c.shards, q)
	c.call = &Call{Request: q, Deadline: s.now.Add(time.Duration(200+s.random.IntN(6000)) * time.Millisecond), Owner: c}
	if c.lane >= 0 {
		c.lane += len(s.lanes) - 3
		c.call.Lane = s.lanes[c.lane]
		for _, shard := range c.shards {
			s.laneLengths[[2]int{c.lane, int(shard)}]++
			c.lanePositions = append(c.lanePositions, s.laneLengths[[2]int{c.lane, int(shard)}])
		}
	}
	s.calls = append(s.calls, c)
	router := s.router
	s.trace("%s submitted: %v", c.tag, q)
	router.Submit(s.now, c.call)
	if s.random.IntN(20) == 0 {
		s.schedule(s.shortDelay(), func() {
			if s.router == router {
				router.Cancel(s.now, c.call, ReasonCancelled)
			}
		})
	}
}

// injectFault injects a random fault.
func (s *simulation) injectFault() {
	switch s.random.IntN(6) {
	case 0:
		// Node 0 means that the group has no leader.
		s.leaders[raft.GroupID(2+s.random.IntN(simGroups))] = raft.NodeID(s.random.IntN(4))
	case 1:
		shard := s.shards[s.random.IntN(len(s.shards))]
		if shard.lock != nil {
			// A shard with a lock does not move.
			return
		}
		newOwner := raft.GroupID(2 + s.random.IntN(simGroups))
		s.groupAhead[newOwner] = max(s.groupAhead[newOwner], s.groupAhead[shard.owner])
		shard.owner = newOwner
		shard.generation++
	case 2:
		s.breakLink(addrOf(raft.NodeID(1 + s.random.IntN(3))))
	case 3:
		s.expireSession()
	case 4:
		s.clientAhead = time.Duration(s.random.IntN(9)-4) * 45 * time.Minute
	case 5:
		// A group's time never goes back, and a shard takes its group's time along when it moves.
		g := raft.GroupID(2 + s.random.IntN(simGroups))
		s.groupAhead[g] += time.Duration(s.random.IntN(4)) * 45 * time.Minute
	}
	for g, leader := range s.leaders {
		if leader == 0 {
			s.schedule(300*time.Millisecond, func() {
				if s.leaders[g] == 0 {
					s.leaders[g] = raft.NodeID(1 + s.random.IntN(3))
				}
			})
		}
	}
}

func (s *simulation) expireSession() {
	shard := s.shards[s.random.IntN(len(s.shards))]
	for _, client := range slices.Sorted(keys(shard.answers)) {
		if s.random.IntN(4) == 0 {
			shard.expired[client] = true
		}
	}
}

func keys[K comparable, V any](m map[K]V) func(func(K) bool) {
	return func(yield func(K) bool) {
		for k := range m {
			if !yield(k) {
				return
			}
		}
	}
}

func (s *simulation) connect(addr string) {
	s.epoch++
	epoch := s.epoch
	router := s.router
	s.schedule(s.shortDelay(), func() {
		if s.router != router {
			return
		}
		if s.chance(20) {
			s.router.LinkDown(s.now, addr, errors.New("refused"), nil)
			return
		}
		s.links[addr] = epoch
		s.router.LinkUp(s.now, addr)
	})
}

// breakLink ends a connection. Some of its pending requests are reported as unsent. Each of the others may still
// arrive.
func (s *simulation) breakLink(addr string) {
	if s.links[addr] <= 0 {
		return
	}
	s.links[addr] = 0
	var unsent []uint64
	for _, id := range s.pendingIDs[addr] {
		if s.random.IntN(3) == 0 {
			unsent = append(unsent, id)
			s.unsentIDs[id] = true
		}
	}
	s.pendingIDs[addr] = nil
	s.router.LinkDown(s.now, addr, errors.New("reset"), unsent)
}

func (s *simulation) send(send Send) {
	s.checkAttempt(send.Request)
	addr := send.To.Addr
	epoch := s.links[send.To.Addr]
	router := s.router
	unsentIDs := s.unsentIDs
	s.pendingIDs[addr] = append(s.pendingIDs[addr], send.Request.GetId())
	delay := s.extraDelay + s.shortDelay()
	if s.chance(3) {
		delay += time.Duration(s.random.IntN(4000)) * time.Millisecond
	}
	id := send.Request.GetId()
	reply := func(p *flotillav1.Response) {
		if p == nil || s.chance(4) {
			// The response is lost.
			return
		}
		p.Id = id
		s.schedule(s.extraDelay+s.shortDelay(), func() {
			if s.links[addr] == epoch && s.router == router {
				router.Heard(s.now, addr)
				router.Response(s.now, p)
			}
		})
	}
	s.schedule(delay, func() {
		if s.router == router {
			s.pendingIDs[addr] = slices.DeleteFunc(s.pendingIDs[addr], func(other uint64) bool { return other == id })
		}
		if unsentIDs[id] {
			return
		}
		if s.links[addr] != epoch && s.random.IntN(2) == 0 {
			return
		}
		s.handle(send.To.Node, send.Request, s.now.Add(time.Duration(send.Request.GetTimeoutMs())*time.Millisecond), reply)
	})
}

// handle simulates a node. A request waits if it meets a lock, or if its response is not complete.
func (s *simulation) handle(node raft.NodeID, q *flotillav1.Request, deadline time.Time, reply func(*flotillav1.Response)) {
	p := s.serve(node, q)
	s.trace("node %d: %v -> %v", node, q, p)
	waitsForLock := p.GetLocked() && (q.GetTxn().GetStep() != flotillav1.Txn_PREPARE || q.Txn.Wait)
	switch {
	case !waitsForLock && p != simNotReady:
		reply(p)
	case s.now.Before(deadline) && waitsForLock:
		s.schedule(time.Millisecond, func() { s.handle(node, q, deadline, reply) })
	case s.now.Before(deadline):
		s.schedule(time.Millisecond, func() {
			s.handle(node, q, deadline, func(p *flotillav1.Response) {
				if p.GetCode() != flotillav1.Code_OK {
					// The step has already taken effect, so it must not look refused.
					p = &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}
				}
				reply(p)
			})
		})
	case p == simNotReady:
		reply(&flotillav1.Response{Code: flotillav1.Code_UNKNOWN})
	default:
		reply(p)
	}
}

// serve returns the response to a request, or simNotReady.
func (s *simulation) serve(node raft.NodeID, q *flotillav1.Request) *flotillav1.Response {
	group := raft.GroupID(q.GetGroup())
	shard := s.shards[q.GetShard()]
	leader := s.leaders[group]
	switch {
	case s.chance(5):
		return &flotillav1.Response{Code: flotillav1.Code_BUSY}
	case s.chance(2):
		return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE}
	case leader != node && !q.GetFollower():
		p := &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER}
		if leader != 0 && !s.chance(30) {
			p.LeaderNode = uint64(leader)
			p.LeaderAddr = addrOf(leader)
		}
		return p
	case shard.owner != group:
		p := &flotillav1.Response{Code: flotillav1.Code_MOVED}
		if !s.chance(30) {
			p.Group = uint64(shard.owner)
		}
		return p
	case q.GetTxn() != nil:
		return s.serveTxn(group, q)
	case q.GetOutcome() != nil:
		return shard.closeNumber(q.GetOutcome())
	case q.Spread && q.Session == nil:
		return s.runSpread(q, group)
	case len(q.Frame) > 0 && q.Session == nil:
		return &flotillav1.Response{Compared: true, Frame: s.runFrame(q, group)}
	case len(q.Frame) == 0 && !q.Spread && shard.lock != nil && !shard.answered(q.GetSession()):
		return &flotillav1.Response{Code: flotillav1.Code_BUSY, Locked: true}
	case q.GetSession() == nil:
		p := &flotillav1.Response{Code: flotillav1.Code_OK, Compared: true}
		for range q.GetOps() {
			p.Results = append(p.Results, &flotillav1.Result{Number: int64(len(shard.log))})
		}
		return p
	case s.chance(5):
		s.schedule(time.Duration(s.random.IntN(500))*time.Millisecond, func() {
			if shard.owner == group && shard.lock == nil {
				s.apply(shard, q, group)
			}
		})
		return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}
	}
	return s.apply(shard, q, group)
}

func (s *simulation) apply(shard *simShard, q *flotillav1.Request, group raft.GroupID) *flotillav1.Response {
	if len(q.Frame) > 0 {
		return s.applyFrame(shard, q, group)
	}
	if q.Spread {
		return s.applySpread(shard, q, group)
	}
	p := shard.apply(q, s.groupTime(group))
	// The verdict ABORTED means that the number is closed.
	p.Replayed = p.Replayed || p.Verdict == flotillav1.Txn_ABORTED
	s.txns.recordState(s)
	return p
}

func (s *simulation) groupTime(group raft.GroupID) time.Time { return s.now.Add(s.groupAhead[group]) }

// apply is the shard's state machine.
func (h *simShard) apply(q *flotillav1.Request, groupTime time.Time) *flotillav1.Response {
	firstVersion, isRecorded, refusal := h.lookUp(q.GetSession(), groupTime)
	if refusal != nil {
		return refusal
	}
	if !isRecorded {
		firstVersion = len(h.log) + 1
		for _, op := range q.GetOps() {
			h.log = append(h.log, string(op.GetPut().GetValue()))
		}
		h.answers[q.Session.ClientId][q.Session.Seq] = firstVersion
	}
	p := &flotillav1.Response{Code: flotillav1.Code_OK, Compared: true, Replayed: isRecorded}
	for i := range q.GetOps() {
		p.Results = append(p.Results, &flotillav1.Result{Version: uint64(firstVersion + i)})
	}
	return p
}

// lookUp looks up the number of a write. It returns the recorded version, or a response that refuses the number.
func (h *simShard) lookUp(session *flotillav1.Session, groupTime time.Time) (version int, isRecorded bool, refusal *flotillav1.Response) {
	client := session.GetClientId()
	seq := session.GetSeq()
	if age := groupTime.Sub(time.UnixMilli(session.GetBirthMs())); h.expired[client] || age >= time.Hour || age < -time.Minute {
		return 0, false, &flotillav1.Response{Code: flotillav1.Code_SESSION_EXPIRED, ClockMs: groupTime.UnixMilli()}
	}
	if seq < h.lowest[client] {
		return 0, false, &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "forgotten"}
	}
	if h.answers[client] == nil {
		h.answers[client] = make(map[uint64]int)
	}
	h.lowest[client] = max(h.lowest[client], session.GetLowest())
	for old := range h.answers[client] {
		if old < h.lowest[client] {
			delete(h.answers[client], old)
		}
	}
	version, isRecorded = h.answers[client][seq]
	if version == simClosed {
		return 0, false, &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "closed", Verdict: flotillav1.Txn_ABORTED}
	}
	return version, isRecorded, nil
}

// answered reports whether a write has a recorded response.
func (h *simShard) answered(session *flotillav1.Session) bool {
	_, done := h.answers[session.GetClientId()][session.GetSeq()]
	return done
}

// closeNumber handles an Outcome request.
func (h *simShard) closeNumber(o *flotillav1.Outcome) *flotillav1.Response {
	client := o.GetClientId()
	seq := o.GetSeq()
	p := &flotillav1.Response{Code: flotillav1.Code_OK, Outcome: flotillav1.OutcomeState_APPLIED}
	if h.expired[client] || seq < h.lowest[client] {
		p.Outcome = flotillav1.OutcomeState_EXPIRED
		return p
	}
	if h.answers[client] == nil {
		h.answers[client] = make(map[uint64]int)
	}
	if version, done := h.answers[client][seq]; !done || version == simClosed {
		h.answers[client][seq] = simClosed
		p.Outcome = flotillav1.OutcomeState_NOT_APPLIED
	}
	return p
}

// simClosed stands for a number that was closed by Outcome.
const simClosed = -1

// checkNumbers checks that neither Session.Lowest nor the watermark has passed the number of a call in flight.
func (s *simulation) checkNumbers() {
	for _, c := range s.router.inFlight {
		if !c.numbered {
			continue
		}
		var session flotillav1.Session
		c.number.fill(&session)
		if session.GetLowest() > session.GetSeq() || session.GetWatermark() >= session.GetLowest() {
			s.t.Fatalf("the bounds of the session %v have passed its own number, which is in flight", &session)
		}
	}
}

func (s *simulation) check() {
	// position[shard][tag] is the position of a write in the shard's log, starting at 1.
	position := make([]map[string]int, len(s.shards))
	for id, shard := range s.shards {
		position[id] = make(map[string]int)
		for i, tag := range shard.log {
			if position[id][tag] != 0 {
				s.t.Errorf("%s took effect twice", tag)
			}
			position[id][tag] = i + 1
		}
	}
	outcomes := make(map[string]int)
	for _, c := range s.calls {
		if !c.hasEnded {
			s.t.Fatalf("%s was never delivered", c.tag)
		}
		f := c.delivery.Failure
		switch {
		case f == nil:
			outcomes["ok"]++
		case f.Possible:
			outcomes["unknown"]++
		default:
			outcomes["failed"]++
		}
		if c.isWrite {
			s.checkWrite(c, f, position)
		}
	}
	s.checkLanes(position)
	s.checkTxns()
	if outcomes["ok"] < len(s.calls)/2 {
		s.t.Errorf("the outcomes are %v, so fewer than half of the %d calls succeeded: the simulation tests nothing", outcomes, len(s.calls))
	}
	if s.router.Calls() != 0 || len(s.router.inFlight) != 0 {
		s.t.Errorf("%d calls and %d attempts are left", s.router.Calls(), len(s.router.inFlight))
	}
}

// checkWrite checks that a write took effect in all its shards or in none, in agreement with its result.
func (s *simulation) checkWrite(c *simCall, f *Failure, position []map[string]int) {
	appliedCount := 0
	for i, shard := range c.shards {
		logPosition := position[shard][c.tag]
		if logPosition != 0 {
			appliedCount++
		}
		if f == nil && !c.compareFails && c.result(i).GetVersion() != uint64(logPosition) {
			s.t.Errorf("%s was told version %d in shard %d, took effect at %d", c.tag, c.result(i).GetVersion(), shard, logPosition)
		}
	}
	switch {
	case appliedCount != 0 && appliedCount != len(c.shards):
		s.t.Errorf("%s took effect in %d of the shards %v", c.tag, appliedCount, c.shards)
	case c.compareFails && appliedCount != 0:
		s.t.Errorf("%s took effect though a compare did not hold", c.tag)
	case f == nil && c.delivery.Response.GetCompared() == c.compareFails:
		s.t.Errorf("the response to %s has Compared = %v, want the opposite", c.tag, c.compareFails)
	case f == nil && appliedCount == 0 && !c.compareFails:
		s.t.Errorf("%s was answered and did not take effect", c.tag)
	case f != nil && !f.Possible && f.Reason == ReasonSessionExpired:
		s.t.Errorf("%s failed because clocks were wrong", c.tag)
	case f != nil && !f.Possible && appliedCount != 0:
		s.t.Errorf("%s failed definitely (reason %d, last %v) and took effect", c.tag, f.Reason, f.Last)
	}
}

// laneEntry is a call in a lane's queue to a shard.
type laneEntry struct {
	*simCall
	// logPosition is the log position of a write, or the number of writes that a read saw. It is 0 for a write without effect.
	logPosition int
}

// checkLanes checks that a lane's writes to a shard took effect in order. A read must see the lane's earlier writes,
// and none of its later ones.
func (s *simulation) checkLanes(position []map[string]int) {
	for lane := range s.lanes {
		for shard := range s.shards {
			highestPosition, ackedPosition := 0, 0
			for _, e := range s.queue(lane, shardmap.ShardID(shard), position) {
				switch {
				case e.isWrite && e.logPosition != 0 && e.logPosition < highestPosition:
					s.t.Errorf("%s of lane %d took effect before its predecessor, or before an earlier read", e.tag, lane)
				case !e.isWrite && e.delivery.Failure == nil && e.logPosition < ackedPosition:
					s.t.Errorf("read %s of lane %d missed a write before it", e.tag, lane)
				}
				if e.isWrite && e.delivery.Failure == nil {
					ackedPosition = max(ackedPosition, e.logPosition)
				}
				highestPosition = max(highestPosition, e.logPosition)
				if !e.isWrite && e.delivery.Failure == nil {
					// The next write must come after all writes that the read saw.
					highestPosition = max(highestPosition, e.logPosition+1)
				}
			}
		}
	}
}

// queue lists a lane's calls to a shard in order.
func (s *simulation) queue(lane int, shard shardmap.ShardID, position []map[string]int) (queue []laneEntry) {
	for _, c := range s.calls {
		i := slices.Index(c.shards, shard)
		switch {
		case c.lane != lane || i < 0:
		case c.isWrite:
			queue = append(queue, laneEntry{c, position[shard][c.tag]})
		case c.delivery.Failure == nil:
			queue = append(queue, laneEntry{c, int(c.result(i).GetNumber())})
		}
	}
	return queue
}
