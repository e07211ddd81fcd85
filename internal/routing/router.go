package routing

import (
	"cmp"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Options configure a Router. A zero field takes its default.
type Options struct {
	// Rand is the random source for session IDs and for backoff jitter. It must be
	// set. Two clients of a cluster must never draw the same session ID.
	Rand func() uint64
	// Births returns the creation time (the birth) for a new session, in unix milliseconds. If it is far from a group's
	// time, the first write may take one more round trip: the group refuses the session, and answers with its own time.
	// Default: now.UnixMilli().
	Births func(now time.Time) int64
	// PreferNode is the node that follower and stale reads try first. 0 means all
	// nodes in turn.
	PreferNode raft.NodeID
	// PreferZone is the zone whose replicas answer reads if they can; see localreads.go. Follower
	// and stale reads obey PreferNode instead, if that is set. "" means none.
	PreferZone string
	// Self returns the node that the router runs on, 0 if that is not known yet. Its
	// replicas may answer linearizable reads; see localreads.go. nil means that the
	// router runs on no node.
	Self func() raft.NodeID
	// Gone reports whether the connection that Request.Owner names has closed; see gone.go. It may be nil.
	Gone func(owner uint64) bool
	// ShareMoment passes a moment (a value of the groups' hybrid logical clock) to other routers, and returns the
	// latest moment that any of them has seen. Their requests then keep one causal order. It may be nil.
	ShareMoment func(moment int64) int64
	// LocalReads is how many reads of a group must be in flight, the next one included,
	// before the node's own replica answers those that are too large for a frame. Default 16.
	// Simulations have few clients and need less.
	LocalReads int
	// FrameCalls is how many small calls of one kind must be in progress at a group, the next one included, before they
	// are packed into shared requests (frames). The same holds for transactions and bundles. Default 4. With less,
	// which is for simulations, even a few small reads share a bundle.
	FrameCalls int
	// AttemptTimeout is how long to wait for a node's answer before asking another
	// node. It doubles each time that no answer comes. Default 2 s.
	AttemptTimeout time.Duration
	// RenewAfter is the age at which a session is replaced. Shards forget a session
	// after an hour, and its calls need time to finish before that. Default 50 min.
	RenewAfter time.Duration
}

const (
	attemptTimeoutDefault = 2 * time.Second
	renewAfterDefault     = 50 * time.Minute
)

// Output is what the driver has to do. The order does not matter, except that Connect
// of an address comes before later Sends to it.
type Output struct {
	Sends   []Send
	Connect []Target
	// Disconnect lists the addresses whose connections the driver must close. It then calls LinkDown.
	Disconnect []string
	Deliveries []Delivery
	// Refresh asks for a map newer than RefreshAfter.
	Refresh      bool
	RefreshAfter uint64
	// RoutesChanged is true if what Router.Table shows may have changed.
	RoutesChanged bool
	// Wake is when to call Tick at the latest. Zero means not at all.
	Wake time.Time
}

// Send hands a request to the connection to a node.
type Send struct {
	To      Target
	Request *flotillav1.Request
	// Urgent says that the request should not wait behind others.
	Urgent bool
}

// Delivery ends a call, with either a response or a failure. A response has the code OK, or has NeedBytes set. With
// Call.KeepsSession, it may also have the code SESSION_EXPIRED or ELSEWHERE.
type Delivery struct {
	Call     *Call
	Response *flotillav1.Response
	Failure  *Failure
}

// Router sends each call (a client's request) to the group that owns its shard, and retries it until its deadline. It does
// no I/O: its owner, the driver, passes events in and carries out the Output. A call passes through Submit, admit, start
// (for each attempt) and finish. On the way it may wait in a lane (a queue that keeps one caller's calls in order), and may
// join a frame (a batch of small calls) or a bundle (merged transactions).
type Router struct {
	options  Options
	routes   routes
	sessions sessions
	links    map[string]*link
	// inFlight maps attempt IDs to their calls.
	inFlight map[uint64]*Call
	// parked lists the calls that wait for a new map.
	parked  []*Call
	timers  timers
	rounds  [frame.KindCount]round
	bundler bundler
	// spareQueues holds empty queues for reuse.
	spareQueues []*laneQueue
	homes       homeHints
	// moment is the highest logical timestamp seen so far. Every request carries it.
	moment int64
	// ownerCheckAt is when cancelOrphanedReads has to run next. Zero means never.
	ownerCheckAt time.Time
	failover     failover
	lastID       uint64
	closing      bool
	out          Output
	counters     Counters

	// zoneStartIndex selects which of a group's members in the zone is asked first. It is random, to spread the load.
	zoneStartIndex int

	// transferredAt is when a large transfer from any node last made progress.
	transferredAt time.Time
}

// New returns a router that has no shard map yet.
func New(options Options) *Router {
	options.AttemptTimeout = cmp.Or(options.AttemptTimeout, attemptTimeoutDefault)
	options.LocalReads = cmp.Or(options.LocalReads, localReadsDefault)
	options.FrameCalls = cmp.Or(options.FrameCalls, frameCallsDefault)
	if options.Births == nil {
		options.Births = time.Time.UnixMilli
	}
	options.RenewAfter = cmp.Or(options.RenewAfter, renewAfterDefault)
	r := &Router{
		options: options,
		routes: routes{
			hints:  make(map[shardmap.ShardID]moveHint),
			groups: make(map[raft.GroupID]*groupRoute),
			zone:   options.PreferZone,
		},
		links:    make(map[string]*link),
		inFlight: make(map[uint64]*Call),
		homes:    homeHints{rivals: make(map[uint64]rivalHome)},
	}
	r.failover = failover{router: r, questions: make(map[uint64]question)}
	r.bundler = newBundler(r)
	r.sessions.options = &r.options
	if options.PreferZone != "" {
		r.zoneStartIndex = int(options.Rand() % (1 << 16))
	}
	return r
}

// Take moves the router's output into out. It reuses the slices of out.
func (r *Router) Take(out *Output) {
	clear(out.Sends)
	clear(out.Deliveries)
	out.Sends = out.Sends[:0]
	out.Connect = out.Connect[:0]
	out.Disconnect = out.Disconnect[:0]
	out.Deliveries = out.Deliveries[:0]
	out.Refresh = false
	out.RefreshAfter = 0
	*out, r.out = r.out, *out
	if out.Refresh && r.routes.current != nil {
		r.counters.Refreshes++
	}
	out.RoutesChanged = r.routes.changed
	r.routes.changed = false
	out.Wake = r.timers.next()
	if !r.ownerCheckAt.IsZero() && r.ownerCheckAt.Before(out.Wake) {
		out.Wake = r.ownerCheckAt
	}
	if !r.failover.checkAt.IsZero() && r.failover.checkAt.Before(out.Wake) {
		out.Wake = r.failover.checkAt
	}
}

// Calls is the number of calls that have not been delivered.
func (r *Router) Calls() int { return len(r.timers.heap) }

// Map is the newest shard map, nil if there is none yet.
func (r *Router) Map() *shardmap.Map { return r.routes.current }

// Submit starts a call. Output.Deliveries will hold it exactly once.
func (r *Router) Submit(now time.Time, c *Call) {
	r.Learn(c.Request.GetMoment())
	c.kind = kindOf(c.Request)
	c.history.lastCause = causeNone
	r.timers.set(c, c.Deadline)
	if r.routes.current == nil {
		c.state = stateParked
		c.history.lastCause = CauseNoMap
		r.park(c)
		r.refresh()
		return
	}
	r.admit(now, c)
}

// admit finds the call's shard, and starts the call or puts it into its lane.
func (r *Router) admit(now time.Time, c *Call) {
	// Do not send a large request that the group would refuse.
	if c.Bytes > limits.EntryDataBytesMax {
		if message := exceededLimit(c.Request); message != "" {
			r.refuse(now, c, ReasonInvalid, message)
			return
		}
	}
	if c.isPreframed() {
		r.admitFrame(now, c)
		return
	}
	if c.Request.GetSpread() {
		r.admitSpread(now, c)
		return
	}
	c.unpackOutcomeSeq()
	var shard shardmap.ShardID
	var ok bool
	if hasRedisCommands(c.Request) {
		// Commands that span groups cannot be local reads, because only a leader reads keys of other groups.
		shard, c.history.notLocal, ok = r.homeShard(now, c.Request)
		if !ok {
			r.refuse(now, c, ReasonInvalid, noShardMessage(uint64(shard), len(r.routes.owners)))
			return
		}
		if c.history.notLocal && kindOf(c.Request) == kindWrite {
			shard = r.joinRivals(c, shard)
		}
	} else {
		shard, ok = shardOf(c.Request, r.routes.sharding())
		if !ok || len(c.Request.GetPrograms()) > 0 || c.Request.GetTicket() != 0 {
			r.admitTransaction(now, c)
			return
		}
	}
	c.shard = shard
	c.laneShards = append(c.laneShardsBuf[:0], shard)
	if c.Lane != nil && hasRedisCommands(c.Request) {
		// The commands may have keys outside their home shard.
		c.laneShards, _ = appendShards(c.laneShards, c.Request, r.routes.sharding())
	}
	if c.Lane != nil && len(c.Lane.queues) > 0 {
		// A scan of several shards must wait for the lane's earlier calls in each of them.
		for _, further := range c.Request.GetFurther().GetShards() {
			if id := shardmap.ShardID(further); id > c.laneShards[len(c.laneShards)-1] && c.Lane.hasQueue(id) {
				c.laneShards = append(c.laneShards, id)
			}
		}
	}
	r.begin(now, c)
}

// begin starts a call, or puts it into its lane.
func (r *Router) begin(now time.Time, c *Call) {
	if c.Lane != nil {
		r.enterLane(now, c)
		return
	}
	r.start(now, c)
}

// start makes an attempt. A write first gets a sequence number, which makes its retries idempotent.
func (r *Router) start(now time.Time, c *Call) {
	if c.txn != nil {
		if isNew := c.txn.parts == nil; !isNew || !r.bundler.add(now, c) {
			r.startAttempt(now, c.txn)
		}
		return
	}
	if c.mayJoinFrame() && r.addToFrame(now, c) {
		return
	}
	if c.kind == kindWrite && !c.numbered && !c.KeepsSession {
		c.number, c.numbered = r.sessions.next(now, r.routes.owner(c.shard)).newNumber(c.shard)
		if !c.numbered {
			r.handleFailure(now, c, CauseWindow, detail{})
			return
		}
	}
	r.send(now, c)
}

// Learn records a moment (a logical timestamp) that the client received outside the router. No later write gets an
// earlier moment.
func (r *Router) Learn(moment int64) {
	r.moment = max(r.moment, moment)
	if r.options.ShareMoment != nil {
		r.moment = r.options.ShareMoment(r.moment)
	}
}

// MapChanged takes a new shard map. It ignores an old one.
func (r *Router) MapChanged(now time.Time, m *shardmap.Map) {
	if !r.routes.update(m) {
		return
	}
	parked := r.parked
	r.parked = nil
	for _, c := range parked {
		c.parked = false
		switch c.state {
		case stateParked:
			r.admit(now, c)
		case stateWaiting:
			r.start(now, c)
		}
	}
	r.dropLinks()
	r.sessions.dropGroups(func(id raft.GroupID) bool { return r.routes.group(id) == nil })
}

// park registers a call to be resumed when the next map arrives.
func (r *Router) park(c *Call) {
	if !c.parked {
		c.parked = true
		r.parked = append(r.parked, c)
	}
}

// pruneParked removes delivered calls from r.parked, which would otherwise grow until the next map.
func (r *Router) pruneParked() {
	if len(r.parked) <= 2*len(r.timers.heap)+64 {
		return
	}
	kept := r.parked[:0]
	for _, c := range r.parked {
		if c.state != stateDone {
			kept = append(kept, c)
		}
	}
	clear(r.parked[len(kept):])
	r.parked = kept
}

func (r *Router) refresh() {
	r.out.Refresh = true
	if r.routes.current != nil {
		r.out.RefreshAfter = r.routes.current.Revision
	}
}

// Cancel ends a call whose caller no longer waits. It does nothing if the call has
// been delivered.
func (r *Router) Cancel(now time.Time, c *Call, reason Reason) {
	if c.state != stateDone {
		r.finish(now, c, nil, r.failure(c, reason))
	}
}

// Forget records that the caller knows the outcome of a write and will not query it again. The shard may then discard
// the response. The response to a frame or bundle is kept, because other callers may need it.
func (r *Router) Forget(w WriteID) {
	if s := r.sessions.find(w); s != nil && s.shards[w.Shard] != nil {
		s.shards[w.Shard].setState(w.Seq, numberFinished)
	}
}

// CancelAll ends every call. The router cannot be used afterwards.
func (r *Router) CancelAll(now time.Time, reason Reason) {
	r.closing = true
	for len(r.timers.heap) > 0 {
		r.Cancel(now, r.timers.heap[0], reason)
	}
}

// Tick handles deadlines, timeouts and waits that are over.
func (r *Router) Tick(now time.Time) {
	for c := r.timers.due(now); c != nil; c = r.timers.due(now) {
		r.startGrace(now, c)
		if r.extendDeadline(now, c) || r.mayStillWork(now, c) || r.waitsInBacklog(now, c) {
			continue
		}
		r.checkSilence(now, c)
		switch {
		case !now.Before(c.Deadline):
			r.finish(now, c, nil, r.failure(c, ReasonDeadline))
		case c.state == stateWaiting:
			r.start(now, c)
		case c.state == stateFilling:
			r.sendOverdueFrame(now, c.framing.batcher)
		case c.state == stateInBundle:
			r.bundler.tick(now, c)
		case c.state == stateStepping:
			r.keepAlive(now, c.txn)
		default:
			// The timeout of a local read says nothing about the leader.
			if !c.attempt.local {
				c.history.timeouts++
			}
			r.handleFailure(now, c, CauseSilent, detail{message: c.attempt.link.target.Addr})
		}
	}
	r.failover.checkWaitingCalls(now)
	r.cancelOrphanedReads(now)
	r.pruneParked()
}

// finish ends a call. Every call ends here.
func (r *Router) finish(now time.Time, c *Call, p *flotillav1.Response, f *Failure) {
	r.untrack(c)
	r.timers.remove(c)
	c.state = stateDone
	r.leaveRivals(c)
	if c.party != nil {
		r.handleStepEnd(now, c, p, f)
		return
	}
	if c.txn != nil {
		r.conclude(now, c.txn)
	}
	inDoubt := f != nil && f.Possible
	if c.numbered {
		if inDoubt || (c.isFrame() && c.frameState.inDoubt) {
			c.number.abandon()
		} else {
			c.number.finish()
			if p != nil && p.NeedBytes == 0 {
				c.number.session.accepted = true
				r.acknowledge(now, c.number, p.GetResults(), p.GetFrame())
			}
		}
	}
	if c.ackOnly {
		c.number.finish()
	}
	if p != nil {
		// The response may combine those of several groups, so it gets the highest moment.
		p.Moment = r.moment
	}
	if c.isFrame() {
		r.endParts(now, c, p, f)
	}
	if !c.internal {
		r.out.Deliveries = append(r.out.Deliveries, Delivery{Call: c, Response: p, Failure: f})
	}
	if c.framing.parent != nil {
		r.dropPart(now, c, inDoubt)
	}
	r.leaveBatcher(now, c)
	if c.txn != nil {
		r.bundler.exit(now, c, p, f)
	}
	if c.Lane != nil {
		r.leaveLane(now, c, f)
	}
}
