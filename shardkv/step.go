package shardkv

import (
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// This file drives a group's leader.Group, the state machine without I/O that decides when requests wait, run or are
// proposed. A step feeds it one input under a lock, and then carries out its outputs: proposals, answers, messages to other
// groups, and batches of programs (lists of Redis commands) to run.

// outputs pools the outputs of steps. Steps nest if a proposal fails at once, so each step
// needs its own.
var outputs = sync.Pool{New: func() any { return new(leader.Output) }}

// step passes an input to the group's leader.Group, and carries out the output.
func (g *group) step(in leader.Input) { g.stepAt(g.now(), in) }

func (g *group) now() leader.Now {
	term, leads := g.leadership()
	return leader.Now{Time: g.server.now(), Term: term, IsLeader: leads}
}

func (g *group) stepAt(now leader.Now, in leader.Input) {
	out := outputs.Get().(*leader.Output)
	g.mu.Lock()
	g.leader.Step(now, in, out)
	g.isBusy.Store(g.leader.IsBusy())
	g.throttlesShard.Store(g.leader.IsThrottling())
	g.mu.Unlock()
	g.carryOut(out)
	out.Reset()
	outputs.Put(out)
}

// onCommit tells the leader what a commit has changed. The state machine calls it, so it
// must not call the host.
func (g *group) onCommit(changes *machine.TxnChanges) {
	if changes.Reloaded {
		changes.MarksEndedAt, _ = g.replica.Index() // After an error, no view can be read either.
	}
	if changes.MarksEndedAt != 0 { // This must come before the lock table forgets the marks.
		g.marksEndedAt.Store(uint64(changes.MarksEndedAt))
	}
	if changes.Reloaded || len(changes.Prepared)+len(changes.Resolved)+len(changes.Decided)+len(changes.Forgotten) > 0 {
		g.stepAt(leader.Now{}, leader.EntriesCommitted{Changes: changes})
	}
}

// close refuses the waiting requests, and all later requests that would have to wait.
func (g *group) close(refusal *flotillav1.Response) {
	g.stepAt(leader.Now{}, leader.GroupClosed{Err: responseError{refusal}})
}

// inspect calls visit with the leader's state, under the lock.
func (g *group) inspect(visit func(*leader.Group)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	visit(g.leader)
}

// intents returns the prepared transactions of the group that are unresolved, and that were prepared at or
// after the given index.
func (g *group) intents(indexMin raft.Index) (intents []*machine.Intent) {
	g.inspect(func(l *leader.Group) { intents = l.Intents(indexMin) })
	return intents
}

func (g *group) carryOut(out *leader.Output) {
	for _, p := range out.Proposals {
		g.propose(p)
	}
	for _, b := range out.BatchesToPublish {
		g.publisher.publish(b.Caller.(*batchRun))
	}
	for i := range out.Answers {
		g.answer(&out.Answers[i])
	}
	for _, r := range out.ReadyRequests {
		callOf(r).proceed()
	}
	for _, r := range out.Confirmations {
		g.host().ReadIndex(g.id, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
			g.step(leader.ReadIndexConfirmed{Request: r, Err: err})
		})
	}
	for _, m := range out.Messages {
		g.send(m)
	}
	for _, b := range out.EndedBatches {
		b.Caller.(*batchRun).Memory.Release()
	}
	for _, b := range out.BatchesToRun {
		run := &batchRun{group: g, leaderBatch: b}
		b.Caller = run
		run.start()
	}
	if out.TickUrgency != leader.TicksUnchanged {
		g.server.ticker.add(g, out.TickUrgency == leader.TickAtOnce)
	}
	if out.CheckMoves {
		g.server.drivers.add(g)
	}
	g.server.stats.add(out.Counts)
}

// answer delivers the leader's answer to a request.
func (g *group) answer(a *leader.Answer) {
	c := callOf(a.Request)
	response := c.response(a)
	if isRecordedReply := a.Err == nil && !a.IsFromRun; isRecordedReply && c.program != nil && c.program.MayPublish {
		c.awaitsMessages.Store(true)
		g.publisher.afterMessages(c.Program, func() { c.deliver(response) })
		return
	}
	c.deliver(response)
}

func (g *group) propose(p leader.Proposal) {
	subject := p.Subject
	done := func(res multiraft.Result) {
		switch x := subject.(type) {
		case *leader.Request:
			callOf(x).recordLogTime(res)
		case *leader.Batch:
			for _, p := range x.DonePrograms {
				callOf(p.Request).recordLogTime(res)
			}
		}
		a, _ := res.Value.(*machine.Answer)
		g.step(leader.ProposalApplied{Subject: subject, Result: a, Err: res.Err})
	}
	if p.Urgent {
		g.host().ProposeUrgent(g.id, p.Command, done)
	} else {
		g.host().Propose(g.id, p.Command, done)
	}
}

// bypass is the fast path for a read or a write that the leader would pass through
// unchanged. It skips the step, and so the lock. It returns false if the leader has to
// decide.
func (g *group) bypass(c *call) bool {
	if g.throttlesShard.Load() || g.machine.currentMoves().hasAny() {
		return false
	}
	switch {
	case c.Kind == leader.Read:
		c.proceed()
	case c.Kind == leader.Write && !g.isBusy.Load():
		g.host().Propose(g.id, c.Command, c.onApplied)
	default:
		return false
	}
	return true
}

// onApplied handles the result of a write that has bypassed the leader.
func (c *call) onApplied(res multiraft.Result) {
	c.recordLogTime(res)
	a, _ := res.Value.(*machine.Answer)
	if res.Err != nil || c.IsSettledBy(a) {
		c.deliver(c.response(&leader.Answer{Result: a, Err: res.Err}))
		return
	}
	c.group.step(leader.ProposalApplied{Subject: &c.Request, Result: a})
}

// messageTimeoutMs bounds a message to another group.
const messageTimeoutMs = 2_000

// send sends a decision to a participant of a transaction, or asks the transaction's home (the group that
// decides it) for the decision.
func (g *group) send(m leader.Message) {
	if g.server.options.Send == nil {
		g.step(leader.ReplyReceived{Message: m})
		return
	}
	number := wireform.EncodeNumber(m.Number)
	txn := &flotillav1.Txn{Step: flotillav1.Txn_ASK, Home: number}
	if m.Verdict != machine.VerdictNone {
		verdict := flotillav1.Txn_Verdict(m.Verdict)
		txn = &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE, Participant: number, Verdict: verdict, DecidedAt: m.DecidedAt}
	}
	if txn.Shared = m.Turn != nil; txn.Shared {
		txn.After = wireform.EncodeNumber(m.Turn.After)
	}
	q := &flotillav1.Request{Shard: number.Shard, TimeoutMs: messageTimeoutMs, Moment: m.Moment, Txn: txn}
	g.server.options.Send(q, func(r *flotillav1.Response, err error) {
		in := leader.ReplyReceived{Message: m}
		if err == nil && r != nil && r.Code == flotillav1.Code_OK {
			in.Reply = &leader.Reply{Verdict: machine.Verdict(r.Verdict), Results: r.Results, Moment: r.Moment}
			in.Reply.DecidedAt = g.acceptDecidedAt(r.DecidedAt)
		}
		g.step(in)
	})
}

// acceptDecidedAt returns the moment of a decision for a Resolve, or 0 if a replica might not understand that.
func (g *group) acceptDecidedAt(moment int64) int64 {
	if g.machine.level.Load() < protocol.Level9 {
		return 0
	}
	return moment
}

// replicaState tells the leader the replica's current state. It implements leader.Replica.
type replicaState struct{ group *group }

func (f replicaState) Moves() *machine.Moves { return f.group.machine.currentMoves().Moves }
func (f replicaState) Moment() int64         { return f.group.machine.moment.Load() }

func (f replicaState) State(shard shardmap.ShardID) (machine.ShardState, raft.GroupID) {
	s, _, _, _ := f.group.machine.owned.current(shard)
	return s.state, s.peer
}

func (f replicaState) IsLeaving(shard shardmap.ShardID) bool     { return f.group.isLeaving(shard) }
func (f replicaState) Owner(shard shardmap.ShardID) raft.GroupID { return f.group.server.owner(shard) }
func (f replicaState) ShardOf(key []byte) shardmap.ShardID       { return f.group.server.shardOf(key) }

// readCache implements reads.Cache.
type readCache struct {
	*ownedShards
	group *group
}

func (c readCache) LockOn(shard shardmap.ShardID, key []byte, applied raft.Index) (lock *machine.Intent) {
	c.group.inspect(func(l *leader.Group) { lock = l.LockOn(shard, key, applied) })
	return lock
}

func (c readCache) MarksEndedAt() raft.Index { return raft.Index(c.group.marksEndedAt.Load()) }

func (c readCache) LatestIncarnation(shard shardmap.ShardID) machine.Incarnation {
	s, _, _, _ := c.current(shard)
	return s.incarnation
}
