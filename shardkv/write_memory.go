package shardkv

import (
	"cmp"
	"context"
	"math"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A small write can have a response of megabytes, which cannot be dropped once the write
// has taken effect. So the leader learns the response's size before the write enters the log. For Redis
// commands the size is known, because they have already run by then. For plain operations the leader
// looks up the values. If the response is large, these rules apply:
//
//	the size exceeds Request.reply_bytes   The answer is BUSY with need_bytes. The caller reserves memory, and retries.
//	the client is connected to this node   The write waits for a reservation, unless other groups keep locks for it.
//	the write has plain operations         It also waits for the group's window, because Raft sees only the small request.
//
// The window limits the total size of a group's large writes in progress. Large requests from the clients
// of the gRPC port also wait for it. The node's other ports, such as the Redis port, have their own windows.

// writeMemory describes the memory that is available for the response to a write.
type writeMemory struct {
	replyMemory
	// timeout is the time limit of a write that need not wait for memory. patience is the limit of one that must,
	// counted from the write's arrival.
	timeout, patience time.Duration
	// throttled is true if the write has yet to pass the node's throttle, which delays writes while compactions are
	// behind. That is unrelated to the throttling of a moving shard.
	throttled bool
	// releaseFunc releases the resources that the write has waited for.
	releaseFunc atomic.Pointer[func()]
}

func (r *writeMemory) init(q *flotillav1.Request, origin *origin) {
	r.limit = int(min(q.GetReplyBytes(), math.MaxInt32))
	r.timeout = serverTimeout(q.GetTimeoutMs())
	r.patience = r.timeout
	if origin.isClient() && q.GetPatienceMs() > q.GetTimeoutMs() { // Only clients get keepalives during this wait.
		r.patience = serverTimeout(q.GetPatienceMs())
	}
}

func (r *writeMemory) release() {
	if r.releaseFunc.Load() == nil {
		return
	}
	if release := r.releaseFunc.Swap(nil); release != nil {
		(*release)()
	}
}

// largeResultBytes returns the expected size of the response to a client's operations, or zero
// if that is small.
func (c *call) largeResultBytes(command machine.Command) int {
	if command == nil {
		return 0
	}
	if c.owner == 0 && c.memory.limit == 0 {
		return 0
	}
	if length := machine.ExpectedResults(command, c.group.lookUp); length > admit.AllowanceMax {
		return length
	}
	return 0
}

// lookUp implements machine.Lookup.
func (g *group) lookUp(shard shardmap.ShardID, key []byte) []byte {
	if !g.leads() { // The write will be refused anyway.
		return nil
	}
	shardState, _, _, _ := g.machine.owned.current(shard)
	record, _, _ := g.replica.Get(machine.AppendValueKey(nil, shard, shardState.incarnation, key)) // An error will be reported when the write is applied.
	return record
}

// startWithLargeResults starts operations once there is memory for a response of the given
// length.
func (c *call) startWithLargeResults(r *requests.Request, length int) {
	needs := writeNeeds{responseBytes: length, windowBytes: length, mustReserve: c.origin.isClient()}
	if r.Txn != nil && r.Txn.HoldsLocksElsewhere() {
		if needs.mustReserve && c.lacksMemoryFor(length) {
			c.answer(c.refuseForMemory())
			return
		}
		needs.mustReserve = false
		// Writes in the window may wait for locks. To avoid a deadlock, only a step that
		// locks groups in order may wait for the window.
		_, isPrepare := r.Txn.Command.(*machine.Prepare)
		needs.mustNotWait = isPrepare && !r.Txn.WaitsForLocks
	}
	c.awaitMemory(needs, c.startLater(r))
}

// largeRequestBytes is the size above which the write of a client waits for the group's window.
const largeRequestBytes = 256 << 10

// isLargeRequest reports whether a call must wait for the window because of its own size. Steps of transactions do not,
// because other groups may keep locks for them.
func (c *call) isLargeRequest(r *requests.Request) bool {
	return c.Bytes > largeRequestBytes && c.origin.isClient() && r.Frame == nil && (c.Kind == leader.Write || c.Kind == leader.RunProgram)
}

// startLargeRequest starts a write once it fits into the group's window. It keeps the memory of its message meanwhile.
func (c *call) startLargeRequest(r *requests.Request) {
	if deadline, ok := c.origin.ctx.Deadline(); ok { // The request does not know how long it has waited for admission.
		c.memory.patience = min(c.memory.patience, time.Until(deadline))
	}
	c.awaitMemory(writeNeeds{windowBytes: min(c.Bytes, admit.WindowPartMax)}, c.startLater(r))
}

// isThrottled reports whether a request has to wait because the store's compactions are behind. Small writes are exempt,
// because they may renew a lease. So are steps of a transaction for which other groups keep locks. A flood of small
// writes is still throttled, because it arrives in frames, which count with their total size.
func (c *call) isThrottled(q *flotillav1.Request, r *requests.Request) bool {
	rate := c.server.throttle.Rate
	if rate == nil || rate() == 0 {
		return false
	}
	return r.MayChange() && r.Bytes > smallMessageBytes && !hasParticipants(q) && (r.Txn == nil || !r.Txn.HoldsLocksElsewhere()) && c.group.leads()
}

// startLater returns a function that starts the call. It works even after the sender has
// reused the memory of r.
func (c *call) startLater(r *requests.Request) func() {
	otherShards := c.group.otherShards(r)
	return func() {
		if c.Kind == leader.RunProgram {
			c.start(nil, otherShards)
			return
		}
		command, err := machine.DecodeCommand(c.Command, new(machine.Write))
		if err != nil {
			c.answer(invalid("%v", err))
			return
		}
		c.start(command, otherShards)
	}
}

// writeNeeds describes what a write needs before it may proceed.
type writeNeeds struct {
	// responseBytes is the size of the response, and windowBytes is how much the write takes of the
	// group's window.
	responseBytes, windowBytes int
	// mustReserve is true if this node has to reserve the memory for the response.
	mustReserve bool
	// mustNotWait is true if the write must be refused instead of waiting.
	mustNotWait bool
}

// FitsAnswer implements batches.AnswerMemory.
func (c *call) FitsAnswer(length int) bool {
	switch {
	case length <= max(admit.AllowanceMax, c.memory.reservedBytes):
		return true
	case c.memory.exceedsLimit(length):
		return false
	}
	return !c.origin.isClient() || c.origin.hasMemoryFor(length)
}

// awaitMemory calls the function proceed once there is memory for the response, or refuses the write.
func (c *call) awaitMemory(needs writeNeeds, proceed func()) {
	s, length := c.server, needs.responseBytes
	if c.memory.exceedsLimit(length) {
		c.answer(refuseOversizedReply(length))
		return
	}
	if s.options.Manual {
		proceed()
		return
	}
	c.memory.release()
	c.prolong(c.memory.patience + c.memory.timeout)
	if !s.runners.run(func() {
		if err := c.reserveMemory(needs); err != nil {
			c.answer(s.notAdmitted(err))
		}
		if c.answered.Load() {
			c.memory.release()
			return
		}
		c.prolong(min(c.memory.timeout+limits.ExtraTime(length), c.memory.patience-time.Since(c.arrivedAt)))
		proceed()
	}) {
		c.answer(stopping())
	}
}

// reserveMemory waits for the throttle, the memory reservation and the window. The caller must
// release the memory, even after an error.
func (c *call) reserveMemory(needs writeNeeds) (err error) {
	s, length := c.server, needs.responseBytes
	ctx, cancel := context.WithDeadline(s.ctx, c.arrivedAt.Add(c.memory.patience/2)) // The other half is for the commit.
	defer cancel()
	if needs.mustNotWait {
		cancel()
	}
	var reservation *admit.Reservation
	var leaveWindow func()
	c.origin.addWaiting(1) // Keepalives continue until the response, which may take long too.
	defer c.memory.releaseFunc.Store(new(func() {
		reservation.End()
		if leaveWindow != nil {
			leaveWindow()
		}
		c.origin.addWaiting(-1)
	}))
	owner := s.options.Gate.ByTag(c.owner)
	if c.memory.throttled {
		c.memory.throttled = false
		if err := cmp.Or(owner, s.options.Gate.Anonymous()).Pass(ctx, &s.throttle, c.Bytes); err != nil {
			return err
		}
	}
	if needs.mustReserve {
		c.releaseMessage() // A call must not hold one reservation while it waits for another.
		reservation, err = admitrpc.Take(admit.WithOwner(ctx, owner), reservationBytes(owner, c.Bytes, length))
		c.memory.reservedBytes = length + length/4 // The values may grow.
	}
	if err == nil && needs.windowBytes > 0 {
		leaveWindow, err = owner.Enter(ctx, &c.group.largeWrites, needs.windowBytes)
	}
	return err
}

// reservationBytes returns the memory to reserve for a request and its response.
func reservationBytes(owner *admit.Owner, requestBytes, responseBytes int) int {
	return min(requestBytes+responseBytes*admit.ReplyCopies/admit.RequestCopies, owner.LargestRequest()) * admit.RequestCopies
}
