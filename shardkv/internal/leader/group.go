package leader

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Replica gives a Group access to the replica's committed state and to the node's shard map. Each step reads them on
// demand, so it never sees an older state than the previous step. No method may block.
type Replica interface {
	Moves() *machine.Moves
	Moment() int64
	// State returns the local state of a shard, and the other group of its last move.
	State(shardmap.ShardID) (state machine.ShardState, peer raft.GroupID)
	// IsLeaving reports whether the hand-off of a shard has been proposed.
	IsLeaving(shardmap.ShardID) bool
	// Owner returns the group that serves a shard according to the node's shard map, or 0 if unknown.
	Owner(shardmap.ShardID) raft.GroupID
	ShardOf(key []byte) shardmap.ShardID
}

// Group tracks the waiting and in-flight requests of one group. It is not safe for concurrent use.
type Group struct {
	id      raft.GroupID
	replica Replica

	// lockTable is the lock table for transactions, for moving shards, and for fences, which hold back the writes that
	// keep a program from committing.
	lockTable table
	// ready lists the requests that the lock table has admitted. They continue in this step or the next.
	ready []*Request
	// postponed lists the reads to retry at the next tick.
	postponed []*Request
	// closeErr is set by the input GroupClosed. Requests that would have to wait then fail with this error.
	closeErr error

	txns      transactions
	decisions decisions
	programs  programs
	moves     moves
	fences    fullFences

	// now and out are the arguments of the current call of Step.
	now Now
	out *Output
}

// New makes a group without requests.
func New(id raft.GroupID, replica Replica) *Group {
	g := &Group{id: id, replica: replica, lockTable: locks.NewTable[lockOwner, *waiter]()}
	g.programs.lockTable = locks.NewTable[lockOwner, *waiter]()
	g.fences.table = &g.lockTable
	g.txns.byNumber = make(map[machine.TxnNumber]*openTxn)
	return g
}

// GroupClosed reports that the replica was removed, or that its server is stopping. Waiting requests fail with Err, and so
// do later requests that would have to wait.
type GroupClosed struct {
	input
	Err error
}

// Step processes an input, and appends the resulting actions to out.
func (g *Group) Step(now Now, in Input, out *Output) {
	g.now = now
	g.out = out
	if c, ok := in.(EntriesCommitted); ok {
		g.onCommitted(c.Changes)
	} else {
		g.continueReady()
		g.dispatch(in)
		g.continueReady()
	}
	g.out = nil
}

func (g *Group) dispatch(in Input) {
	switch in := in.(type) {
	case RequestArrived:
		g.onArrived(in)
	case RequestExpired:
		g.onExpired(in)
	case RequestEnded:
		g.end(in.Request)
	case LockFound:
		g.onFoundLocked(in)
	case ViewTaken:
		g.endBarrier(in.Request)
	case ReadIndexConfirmed:
		g.onReadIndex(in.Request, in.Err)
	case ProposalApplied:
		in.Subject.applied(g, in.Result, in.Err)
	case ReplyReceived:
		g.onReply(in.Message, in.Reply)
	case FencesLifted:
		g.markReady(g.fences.lift(in.Ticket))
	case Tick:
		g.tick()
	case BatchInterrupted:
		g.onInterrupted(in.Batch, in.Programs)
	case BatchRan:
		g.onRan(in)
	case RequestResumed:
		g.onResumed(in.Request)
	case PubSubSent:
		g.endBatch(in.Batch)
	case PubSubDelivered:
		g.answerRun(in.Request)
	case MovesChecked:
		g.checkMoves()
	case Activation:
		g.onActivation(in.Shard, in.Stage)
	case PageCopied:
		g.onCopied(in)
	case GroupClosed:
		g.close(in.Err)
	default:
		assert.That(false, "a group is stepped with an input that it does not know")
	}
}

func (g *Group) onArrived(in RequestArrived) {
	if in.Request.state == answered {
		// The request timed out before it reached the group.
		return
	}
	if !g.waitsForShard(in.Request, in.Command, in.OtherShards) {
		g.begin(in.Request, in.Command)
	}
}

// begin starts a request that does not have to wait for a shard move. command is the decoded r.Command, or nil.
func (g *Group) begin(r *Request, command machine.Command) {
	switch r.Kind {
	case Read:
		g.proceed(r)
	case Write:
		g.commitWhenFree(r, command)
	case Txn:
		g.transact(r, command)
	case RunProgram:
		g.schedule(r)
	case Drain:
		g.drain(r)
	}
}

// proceed hands a read or a drain to the caller.
func (g *Group) proceed(r *Request) {
	r.state = withCaller
	g.out.ReadyRequests = append(g.out.ReadyRequests, r)
}

// answer completes a request. It does nothing if the request is already answered.
func (g *Group) answer(a Answer) {
	if a.Request.state != answered {
		g.out.Answers = append(g.out.Answers, a)
		g.end(a.Request)
	}
}

func (g *Group) fail(r *Request, err error) { g.answer(Answer{Request: r, Err: err}) }

// end marks a request as answered, and removes it from all queues. Locks held by its entry or its batch are not
// released.
func (g *Group) end(r *Request) {
	previous := r.state
	r.state = answered
	if r.waiter != nil {
		g.markReady(g.lockTable.Leave(&r.waiter.tableEntry))
		g.forgetPrepare(r)
	}
	if r.Kind == RunProgram {
		g.endProgram(r.Program)
	}
	if previous == collecting {
		g.decisions.stopCollecting(r)
	}
}

// onExpired answers a request that has timed out.
func (g *Group) onExpired(in RequestExpired) {
	r := in.Request
	message := protocol.TimedOut
	if !in.HasQuorum {
		message = fmt.Sprintf(NoQuorumText, g.id)
	}
	switch {
	case r.state == answered:
	case g.isInTable(r):
		g.fail(r, g.refusalFor(r.waiter.BlockingHolder()))
	case in.HasGrace && in.HasQuorum && r.Program != nil && r.Program.hasBegun():
	case r.state == collecting && !in.KeepsProposed:
		g.fail(r, resultsMissing(g.nameOfOwner(r.Txn.decision.unconfirmedShard())))
	case r.Kind == RunProgram && r.withdraw():
		g.fail(r, refusal(Busy, "other commands and writes on the same keys came first each time"))
	case in.HasGrace && in.HasQuorum && r.state == running:
		// The program has begun since hasBegun was checked.
	case r.mayChange() && in.KeepsProposed:
	case r.mayChange():
		g.fail(r, &Refusal{Reason: Unknown, Text: message, IsTimeout: in.HasQuorum})
	case !in.HasQuorum:
		g.fail(r, &Refusal{Reason: NoQuorum, Text: message})
	default:
		g.fail(r, &Refusal{Reason: Unavailable, Text: message, IsTimeout: true})
	}
}

// close answers all requests that wait.
func (g *Group) close(err error) {
	g.closeErr = err
	g.ready = append(g.ready, g.postponed...)
	g.postponed = nil
	g.refuseAll(append(g.lockTable.Waiters(), g.programs.lockTable.Waiters()...), err)
	for _, r := range g.decisions.collectors() {
		g.fail(r, resultsMissing("this node"))
	}
}

func (g *Group) requestTicks(u Urgency) { g.out.TickUrgency = max(g.out.TickUrgency, u) }

// nameOfOwner describes the group that serves a shard, for error messages.
func (g *Group) nameOfOwner(shard shardmap.ShardID) string {
	if id := g.replica.Owner(shard); id != 0 {
		return fmt.Sprintf("group %d", id)
	}
	return fmt.Sprintf("the group of shard %d", shard)
}
