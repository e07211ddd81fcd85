package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Small calls for the same group share a frame: one request, which needs only one sequence number if it writes, or one
// read index if it reads. While a frame is in flight, the next one fills. So no call waits at a group that is not busy,
// and frames grow with the load.
//
// The frames of one kind for all busy groups are sent together, as a round. This lets them share network messages and
// log syncs, and a caller that uses several groups is woken only once.

const (
	// frameCallsDefault is the default of Options.FrameCalls.
	frameCallsDefault = 4
	// frameWaitMax is how long a frame waits for the group's previous frame, which may be slow.
	frameWaitMax = 20 * time.Millisecond
	// roundWaitMax is how long a frame that is ready waits for the frames of other groups.
	roundWaitMax = 2 * time.Millisecond
	// frameBytesFull is the size at which a frame is full.
	frameBytesFull = 256 << 10
	// redisBytesFull replaces frameBytesFull for a frame of Redis commands that write. It is smaller, because even a
	// small command can rewrite a whole page, which is one stored part of a large collection.
	redisBytesFull = 64 << 10
)

// batcher collects the calls of one kind for one group into frames.
type batcher struct {
	kind frame.Kind
	// callCount counts the calls in progress, including those that were sent singly because the load was low.
	callCount int
	// inFlight counts the frames that have been sent and have not ended.
	inFlight int
	// lastPartCount is the number of parts in the previous frame. It is the initial capacity of the next one.
	lastPartCount int
	// openFrame is the frame that is being filled, or nil if no call waits.
	openFrame *Call
	// ready is true while the open frame waits for the next round, that is, while the batcher is in round.ready.
	ready bool
	// busyUntil is the time until which calls join frames regardless of the load. Without it, the first calls after
	// each frame would be sent singly.
	busyUntil time.Time
}

// round tracks the latest set of frames of one kind that were sent together.
type round struct {
	number uint64
	// inFlight counts the frames of this round that have not ended.
	inFlight int
	// ready lists the batchers whose open frames wait for the next round.
	ready []*batcher
}

// framing holds the state of a call as a frame, or as a possible part of one.
type framing struct {
	// batcher is the batcher that made this frame, or that counts this call.
	batcher *batcher
	// parent is the frame of which the call is a part, or nil.
	parent *Call
	// commands is the number of commands in this frame or part.
	commands int
	// firstCommand is the index of a part's first command in its frame.
	firstCommand int
	// mustNotJoin is true if the call must not join a frame from now on, for example because addToFrame has
	// already seen it. A retry of the call is then sent singly.
	mustNotJoin bool
	// answered is true if a part has received its results from its frame.
	answered bool
}

// isPreframed reports whether the caller has encoded its commands in Request.Frame. Such a caller retries refused
// commands itself.
func (c *Call) isPreframed() bool { return !c.internal && len(c.Request.GetFrame()) > 0 }

// mayJoinFrame reports whether a call may be offered to addToFrame. It must come from a caller, must be neither a
// transaction nor urgent, must have no session of its own, and must not have been started before.
func (c *Call) mayJoinFrame() bool {
	return !c.internal && c.txn == nil && c.party == nil && !c.framing.mustNotJoin && !c.Urgent && !c.KeepsSession &&
		c.Request.Snapshot == nil
}

// bytesInFrame is about how much room the call takes in a frame.
func (c *Call) bytesInFrame() int { return len(c.Request.GetFrame()) + opsBytes(c.Request.GetOps()) }

// admitFrame admits a call with Request.Frame.
func (r *Router) admitFrame(now time.Time, c *Call) {
	kind, n := frame.Check(c.Request.Frame, len(r.routes.owners))
	if n == 0 {
		r.refuse(now, c, ReasonInvalid, "the frame is malformed or too large")
		return
	}
	c.framing.commands = n
	c.kind = kindRead
	if kind&frame.Writes != 0 {
		c.kind = kindWrite
	}
	// A lane keeps calls in order with a queue for each shard, so it needs the shards of the commands. A serial lane
	// that has no queues starts the call at once. It needs the shards only if the call ends with an unknown outcome,
	// and leaveLane finds them then.
	if c.Lane != nil && (!c.Lane.Serial || len(c.Lane.queues) > 0) {
		c.findLaneShards()
	}
	r.begin(now, c)
}

// findLaneShards sets laneShards to the shards of the commands in Request.Frame.
func (c *Call) findLaneShards() {
	c.laneShards = c.laneShardsBuf[:0]
	for _, command := range frame.Commands(c.Request.Frame) {
		c.laneShards = append(c.laneShards, shardmap.ShardID(command.Shard))
	}
	slices.Sort(c.laneShards)
	c.laneShards = slices.Compact(c.laneShards)
}

// batcherOf returns the batcher whose frames a call may join, or nil. For a preframed call, it also sets Call.shard.
//
// A frame gets its sequence number in the shard of its first call. That must not be a shard that is known to be moving,
// or all calls in the frame would wait for the move.
func (r *Router) batcherOf(c *Call) *batcher {
	kind, fits := r.kindInFrame(c)
	for _, command := range frame.Commands(c.Request.GetFrame()) {
		kind = command.Kind
		fits = true
		c.shard = shardmap.ShardID(command.Shard)
		if !r.routes.isMoving(c.shard) {
			break
		}
	}
	if !fits || r.routes.isMoving(c.shard) {
		return nil
	}
	g := r.routes.group(r.routes.owner(c.shard))
	if g == nil {
		return nil
	}
	g.batchers[kind].kind = kind
	return &g.batchers[kind]
}

// kindInFrame reports whether a call's operations can form one command of a frame, and returns the kind of frame.
func (r *Router) kindInFrame(c *Call) (kind frame.Kind, fits bool) {
	q := c.Request
	onlyOps := c.kind != kindOutcome && len(q.GetCompares())+len(q.GetOtherwise()) == 0 && q.GetFurther() == nil
	atLeader := !q.GetFollower() && q.GetConsistency() == flotillav1.Consistency_LINEARIZABLE
	isOrdinary := atLeader && !q.GetSpread() && !q.GetTimes()
	// The user of a serial lane builds its own frames. It submits operations only if they are slow or were refused in a
	// frame.
	framesItself := c.Lane != nil && c.Lane.Serial
	if !onlyOps || !isOrdinary || framesItself || !wire.FitsFrame(q.GetOps()...) {
		return 0, false
	}
	if c.kind == kindWrite {
		kind = frame.Writes
	}
	if !hasRedisCommands(q) {
		return kind, true
	}
	for key := range keyname.CommandKeys(q.Ops[0].GetRun()) {
		if r.routes.sharding().Shard(key) != c.shard {
			return 0, false
		}
	}
	return kind | frame.Programs, true
}

// addToFrame puts a call that has never been sent into a frame. If it returns false, the caller must send it singly. A
// preframed call that cannot join a frame ends with refusals, and the result is true.
func (r *Router) addToFrame(now time.Time, c *Call) bool {
	c.framing.mustNotJoin = true // A retry of the call is sent singly.
	b := r.batcherOf(c)
	if b == nil {
		if c.isPreframed() {
			r.refusedInFrame(now, c)
		}
		return c.isPreframed()
	}
	c.framing.batcher = b
	c.framing.commands = max(c.framing.commands, 1)
	b.callCount++
	if b.callCount >= r.options.FrameCalls {
		b.busyUntil = now.Add(frameWaitMax)
	}
	isBusy := now.Before(b.busyUntil)
	if !isBusy && !c.isPreframed() {
		return false
	}
	size := c.bytesInFrame()
	for b.openFrame != nil && !b.fits(b.openFrame.framing.commands+c.framing.commands, b.openFrame.frameState.bytes+size) {
		r.sendFrame(now, b)
	}
	if b.openFrame == nil {
		b.openFrame = &Call{kind: c.kind, shard: c.shard, internal: true, callProgress: newProgress()}
		b.openFrame.state = stateFilling
		b.openFrame.frameState = &frameState{parts: make([]*Call, 0, b.lastPartCount)}
		b.openFrame.framing.batcher = b
		r.timers.set(b.openFrame, now.Add(frameWaitMax))
	}
	f := b.openFrame
	f.addPart(c)
	f.framing.commands += c.framing.commands
	f.frameState.bytes += size
	if !isBusy {
		r.sendFrame(now, b)
	} else if b.inFlight == 0 {
		r.joinRound(now, b)
	}
	return true
}

// joinRound schedules a batcher's open frame for the next round.
func (r *Router) joinRound(now time.Time, b *batcher) {
	kindRound := &r.rounds[b.kind]
	if !b.ready {
		b.ready = true
		kindRound.ready = append(kindRound.ready, b)
		r.timers.set(b.openFrame, earlier(b.openFrame.timer.dueAt, now.Add(roundWaitMax)))
	}
	if kindRound.inFlight == 0 {
		r.beginRound(now, kindRound)
	}
}

// beginRound sends the frames that wait for a round.
func (r *Router) beginRound(now time.Time, kindRound *round) {
	ready := kindRound.ready
	kindRound.number++
	kindRound.inFlight = 0
	kindRound.ready = nil
	for _, b := range ready {
		b.ready = false
		if b.openFrame != nil {
			kindRound.inFlight++
			b.openFrame.frameState.round = kindRound.number
			r.sendFrame(now, b)
		}
	}
}

// sendOverdueFrame sends a batcher's open frame after its timer has fired.
func (r *Router) sendOverdueFrame(now time.Time, b *batcher) {
	if b.ready {
		r.beginRound(now, &r.rounds[b.kind])
	} else {
		r.sendFrame(now, b)
	}
}

// fits reports whether one frame can hold the given numbers of commands and bytes.
func (b *batcher) fits(commands, bytes int) bool {
	bytesMax := frameBytesFull
	if b.kind == frame.Writes|frame.Programs {
		bytesMax = redisBytesFull
	}
	return commands <= frame.CommandsMax && bytes <= bytesMax
}

// sendFrame encodes and starts a batcher's open frame.
func (r *Router) sendFrame(now time.Time, b *batcher) {
	f := b.openFrame
	b.openFrame = nil
	f.state = stateNew
	b.inFlight++
	b.lastPartCount = len(f.frameState.parts)
	f.encode()
	r.start(now, f)
}

// leaveBatcher removes a call or a frame from its batcher's counts. The end of a frame may release the next one.
func (r *Router) leaveBatcher(now time.Time, c *Call) {
	b := c.framing.batcher
	switch {
	case b == nil:
	case !c.isFrame():
		b.callCount--
		c.framing.batcher = nil
	case b.openFrame == c:
		b.openFrame = nil
	case !r.closing:
		kindRound := &r.rounds[b.kind]
		if c.frameState.round != 0 && c.frameState.round == kindRound.number {
			kindRound.inFlight--
		}
		b.inFlight--
		if b.inFlight == 0 && b.openFrame != nil {
			r.joinRound(now, b)
		} else if kindRound.inFlight == 0 && len(kindRound.ready) > 0 {
			r.beginRound(now, kindRound)
		}
	}
}
