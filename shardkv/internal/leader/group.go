package leader

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Replica tells a group what its replica has committed, and what its node knows of the cluster. A step reads these when
// it needs them, so it never sees an earlier state than the step before. No method waits.
type Replica interface {
	Moves() *machine.Moves
	Moment() int64
	// State is the state of a shard here, and the group that it comes from or goes to.
	State(shardmap.ShardID) (state machine.ShardState, peer raft.GroupID)
	// IsLeaving reports whether the hand-off of a shard is proposed.
	IsLeaving(shardmap.ShardID) bool
	// Owner is the group of a shard by the node's map, 0 if not known.
	Owner(shardmap.ShardID) raft.GroupID
	ShardOf(key []byte) shardmap.ShardID
}

// Group has the requests of one group that wait or are under way. It is not safe for concurrent use.
type Group struct {
	id      raft.GroupID
	replica Replica

	keys      table      // held by transactions, fences, and shards that move
	ready     []*Request // they have left it, and go on with this step or the next
	postponed []*Request // reads that proceed with the next tick
	closed    error      // the answer to requests that would wait; see Closed

	txns      transactions
	decisions decisions
	programs  programs
	moves     moves

	now Now     // of the step under way
	out *Output // likewise
}

// New makes a group without requests.
func New(id raft.GroupID, replica Replica) *Group {
	g := &Group{id: id, replica: replica, keys: locks.NewTable[owner, *waiter]()}
	g.programs.keys = locks.NewTable[owner, *waiter]()
	g.txns.open = make(map[machine.TxnNumber]*openTxn)
	return g
}

// Closed says that the replica is removed, or its server stops. Requests that wait are answered with Err, and so are
// later ones that would.
type Closed struct {
	input
	Err error
}

// Step takes an input, and appends to out what follows from it.
func (g *Group) Step(now Now, in Input, out *Output) {
	g.now, g.out = now, out
	if c, is := in.(Committed); is {
		g.committed(c.Changes)
	} else {
		g.continueReady()
		g.take(in)
		g.continueReady()
	}
	g.out = nil
}

func (g *Group) take(in Input) {
	switch in := in.(type) {
	case Arrived:
		g.arrived(in)
	case Expired:
		g.expired(in)
	case Ended:
		g.end(in.Request)
	case FoundLocked:
		g.foundLocked(in)
	case Confirmed:
		g.confirmed(in.Request, in.Err)
	case Applied:
		in.Subject.applied(g, in.Result, in.Err)
	case Replied:
		g.replied(in.Message, in.Reply)
	case Tick:
		g.tick()
	case Interrupted:
		g.interrupted(in.Batch, in.Programs)
	case Ran:
		g.ran(in)
	case Resumed:
		g.resumed(in.Request)
	case Sent:
		g.endBatch(in.Batch)
	case Published:
		g.answerRun(in.Request)
	case MovesChecked:
		g.checkMoves()
	case Activation:
		g.activation(in.Shard, in.Stage)
	case Copied:
		g.copied(in)
	case Closed:
		g.close(in.Err)
	default:
		assert.That(false, "a group is stepped with an input that it does not know")
	}
}

func (g *Group) arrived(in Arrived) {
	if in.Request.state == answered { // its time was up before it got here
		return
	}
	if !g.waitsForShard(in.Request, in.Command, in.Others) {
		g.begin(in.Request, in.Command)
	}
}

// begin carries out a request whose shard need not be waited for. command may be nil if it is not decoded.
func (g *Group) begin(r *Request, command machine.Command) {
	switch r.Kind {
	case Read:
		g.proceed(r)
	case Write:
		g.commitWhenFree(r, command)
	case Txn:
		g.transact(r, command)
	case Run:
		g.schedule(r)
	case Drain:
		g.drain(r)
	}
}

// proceed hands a read or a drain to the caller.
func (g *Group) proceed(r *Request) {
	r.state = withCaller
	g.out.Proceed = append(g.out.Proceed, r)
}

// answer answers a request, unless it is answered.
func (g *Group) answer(a Answer) {
	if a.Request.state != answered {
		g.out.Answers = append(g.out.Answers, a)
		g.end(a.Request)
	}
}

func (g *Group) fail(r *Request, err error) { g.answer(Answer{Request: r, Err: err}) }

// end takes a request that is answered out of all tables. Keys that its entry or its batch holds stay held.
func (g *Group) end(r *Request) {
	was := r.state
	r.state = answered
	if r.waiter != nil {
		g.markReady(g.keys.Leave(&r.waiter.queued))
		g.forgetPrepare(r)
	}
	if r.Kind == Run {
		g.endProgram(r.Program)
	}
	if was == collecting {
		g.decisions.stopCollecting(r)
	}
}

// expired answers a request whose time is up.
func (g *Group) expired(in Expired) {
	r, text := in.Request, "no answer in time"
	if !in.HasQuorum {
		text = fmt.Sprintf(NoQuorumText, g.id)
	}
	switch {
	case r.state == answered:
	case g.isInTable(r):
		g.fail(r, g.blockedBy(r.waiter.WaitsFor()))
	case in.HasGrace && in.HasQuorum && r.Program != nil && r.Program.hasBegun():
	case r.state == collecting:
		g.fail(r, resultsMissing(g.nameOfOwner(r.Txn.decision.missing())))
	case r.Kind == Run && r.withdraw():
		g.fail(r, refusal(Busy, "other commands and writes on the same keys came first each time"))
	case r.mayChange():
		g.fail(r, &Refusal{Reason: Unknown, Text: text})
	case !in.HasQuorum:
		g.fail(r, &Refusal{Reason: NoQuorum, Text: text})
	default:
		g.fail(r, &Refusal{Reason: Unavailable, Text: text})
	}
}

// close answers all requests that wait.
func (g *Group) close(why error) {
	g.closed = why
	g.ready, g.postponed = append(g.ready, g.postponed...), nil
	g.refuseAll(append(g.keys.Waiters(), g.programs.keys.Waiters()...), why)
	for _, r := range g.decisions.collectors() {
		g.fail(r, resultsMissing("this node"))
	}
}

func (g *Group) needsTicks(u Urgency) { g.out.Ticks = max(g.out.Ticks, u) }

// nameOfOwner names the group of a shard.
func (g *Group) nameOfOwner(shard shardmap.ShardID) string {
	if id := g.replica.Owner(shard); id != 0 {
		return fmt.Sprintf("group %d", id)
	}
	return fmt.Sprintf("the group of shard %d", shard)
}
