package routing

import (
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Call is a request and its progress through the router, which sends it to the right Raft group and retries it. Small calls
// may travel together: in a frame if they are for one group, or in a bundle if they are cross-shard transactions. Set the
// exported fields before Submit and do not change them afterwards. The router does not change Request: it sends copies,
// which share its ops.
type Call struct {
	Request *flotillav1.Request
	// Deadline is when the caller stops waiting. It must be set.
	Deadline time.Time
	// DeadlineMax is how far the router may extend Deadline during a large transfer. Zero means no extension.
	DeadlineMax time.Time
	// Lane keeps the call in order with the lane's other calls; nil means no order.
	Lane *Lane
	// Bytes is the size of the request. A large one gets more time.
	Bytes int
	// Owner belongs to the driver. The router does not look at it.
	Owner any
	// Steps lists the completed steps of a call that spans groups. The router fills it in if Request.Times is set.
	Steps []Step
	// Blind says that the caller does not need the versions of the keys that it puts, as in a "blind write". A call on
	// several shards may then be answered sooner.
	Blind bool
	// Urgent says that the call must not wait behind others. It joins no frame.
	Urgent bool
	// KeepsSession says that a write is sent with Request.Session instead of a number of the router. Its caller can then
	// repeat it through another router. All its keys must be in one shard. It joins no frame, and must have no Lane.
	KeepsSession bool
	// Memory is an optional, preallocated response. The router may overwrite and deliver it, to save an allocation. It
	// may also overwrite all results in Memory.Results up to the slice's capacity. If Memory is nil, the router
	// allocates a response.
	Memory *flotillav1.Response

	kind kind
	// internal is true if the router made the call itself, so there is no caller to deliver it to.
	internal bool
	// shard is the shard by which the call is routed and numbered.
	shard shardmap.ShardID

	callProgress
	numbering
	laneRole
	txnRole
	framing framing
	// frameState is nil unless the call is a frame.
	frameState *frameState
}

// callProgress tracks a call from its submission to its delivery.
type callProgress struct {
	state state
	// parked is true while the call is in Router.parked, the list of calls that wait for a new shard map.
	parked bool
	// attempt is the current attempt. Between attempts it is the previous one.
	attempt attempt
	history history
	timer   timer
	// graceEnd is the end of the extra time that a call gets if its deadline passes while a node runs its Redis
	// commands. It is zero until that time starts; see grace.go.
	graceEnd time.Time
	// rivalKeys has the call's keys in homeHints.rivals.
	rivalKeys []uint64
}

// newProgress returns the progress of a call that has made no attempt.
func newProgress() callProgress { return callProgress{history: history{lastCause: causeNone}} }

// numbering holds the sequence number by which a shard detects retries of a write.
type numbering struct {
	// number is valid if numbered or ackOnly is true.
	number number
	// numbered is true if each attempt sends the number.
	numbered bool
	// ackOnly is true if the call is not a write, but holds a number until it ends. Such a call acknowledges
	// responses or aborts a Prepare.
	ackOnly bool
}

// laneRole is the position of a call in its Lane.
type laneRole struct {
	// laneShards lists the shards in whose queues the call waits, in ascending order. It usually includes Call.shard.
	// The exception is a call that closes the number of a write to several shards, which may wait in another queue.
	laneShards []shardmap.ShardID
	// laneShardsBuf backs laneShards, so that most calls do not allocate.
	laneShardsBuf [6]shardmap.ShardID
	// frontCount counts the queues in which the call has reached the front.
	frontCount int
	// unqueued is true if the call has bypassed the queues; see Lane.Serial.
	unqueued bool
}

// txnRole links a call to a transaction. At most one of the pointers is set.
type txnRole struct {
	// HasFallback says that the caller has another way to read keys that keep changing and are too large to be locked.
	// The call then fails with refusals.Changed, instead of trying until its deadline.
	HasFallback bool
	// txn is the transaction that executes a caller's call whose keys are in several shards.
	txn *transaction
	// party is set if the call is one request (a step) of a transaction. It describes the group that receives the
	// request.
	party *party
}

// Step is a message of a transaction that a group has answered.
type Step struct {
	// Name is the kind of step, such as "prepare".
	Name           string
	Sent, Answered time.Time
	// Times is the response, reduced to the node, the group and the timings.
	Times *flotillav1.Response
}

// stepOf describes a completed step. It omits the results.
func stepOf(c *Call, now time.Time, p *flotillav1.Response) Step {
	name := "read"
	switch q := c.Request; {
	case q.GetOutcome() != nil:
		name = "outcome"
	case q.GetTxn() != nil:
		name = strings.ToLower(q.GetTxn().GetStep().String())
	}
	return Step{name, c.attempt.sentAt, now, &flotillav1.Response{Node: p.GetNode(), Group: p.GetGroup(), SpentUs: p.GetSpentUs(), LogUs: p.GetLogUs(), ApplyUs: p.GetApplyUs()}}
}

// stepsMax is how many steps a call keeps.
const stepsMax = 100

// state is the phase of a call. A call that travels alone goes from stateNew through stateLinking, if it has no connection
// yet, to stateInFlight. From there it reaches stateDone, or stateWaiting and another attempt.
type state uint8

const (
	stateNew state = iota
	// stateParked means that the call waits for the first shard map.
	stateParked
	// stateHeld means that the call waits behind another call of its lane.
	stateHeld
	// stateInFrame means that the call is a part of a frame.
	stateInFrame
	// stateInBundle means that the call is a member of a bundle.
	stateInBundle
	// stateFilling means that the call is a frame that still accepts parts.
	stateFilling
	// stateWaiting means that the call backs off before a retry.
	stateWaiting
	// stateLinking means that the call waits for a connection.
	stateLinking
	// stateInFlight means that the request has been handed to a connection.
	stateInFlight
	// stateStepping means that a transaction is executing the call.
	stateStepping
	// stateDone means that the call has ended.
	stateDone
)

// Reusable reports whether a delivered call and its request are no longer referenced. That is true if the call was only
// sent as a part of a frame, because a frame copies the operations.
func (c *Call) Reusable() bool { return c.framing.answered && (c.Lane == nil || c.unqueued) }

// isUrgent reports whether the call is Urgent, or a step of a transaction that has locked keys already.
func (c *Call) isUrgent() bool {
	txn := c.Request.GetTxn()
	if c.Urgent {
		return true
	}
	return txn != nil && (len(txn.Parts) == 0 || len(txn.Participants) > 0)
}

// needsNewNumber reports whether a response asks for a new session or number, which only the caller of a call with
// KeepsSession can provide. After an attempt with an unknown outcome, SESSION_EXPIRED ends the call with a failure instead.
func (c *Call) needsNewNumber(p *flotillav1.Response) bool {
	isExpired := p.GetCode() == flotillav1.Code_SESSION_EXPIRED && !c.history.mayHaveEffect
	return c.KeepsSession && (isExpired || p.GetCode() == flotillav1.Code_ELSEWHERE)
}

// allowsAnyReplica reports whether a follower may answer.
func (c *Call) allowsAnyReplica() bool {
	isAskedFor := c.Request.GetFollower() || c.Request.GetConsistency() == flotillav1.Consistency_STALE
	return len(c.viewNodes()) > 0 || (c.kind == kindRead && !c.history.needsLeader && isAskedFor)
}

// carrier returns the frame or bundle whose attempts carry the call, or nil.
func (c *Call) carrier() *Call {
	if c.txn != nil {
		return c.txn.member.carrier
	}
	return c.framing.parent
}

// coverDeadline makes a frame or bundle last at least as long as a call that it carries.
func (c *Call) coverDeadline(carried *Call) {
	if carried.DeadlineMax.After(c.DeadlineMax) {
		c.DeadlineMax = carried.DeadlineMax
	}
	if carried.Deadline.After(c.Deadline) {
		c.Deadline = carried.Deadline
	}
}

// usesShard reports whether a transaction has a key in a shard.
func (c *Call) usesShard(shard shardmap.ShardID) bool {
	_, found := slices.BinarySearch(c.laneShards, shard)
	return found
}

// mayHaveEffect reports whether a write may have had an effect, or may still have one.
func (c *Call) mayHaveEffect() bool {
	if carrier := c.carrier(); carrier != nil {
		return carrier.mayHaveEffect()
	}
	if c.txn != nil {
		return c.kind == kindWrite && c.txn.mayHaveEffect()
	}
	return c.kind == kindWrite && (c.history.mayHaveEffect || c.state == stateInFlight)
}
