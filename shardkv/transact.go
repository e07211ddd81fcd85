package shardkv

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// transact carries out a step of a transaction on several shards.
func (s *Server) transact(host Host, g *group, c *call, r requests.Request, q *flotillav1.Request) {
	step := r.Txn
	switch {
	case !c.nearby && !s.leads(host, g.id):
		s.answer(c, s.failure(host, g.id, multiraft.ErrNotLeader))
		return
	case g.machine.level.Load() < step.Level():
		s.answer(c, s.needsLevel(g, step.Level()))
		return
	case s.options.Send == nil:
		s.answer(c, busy("this node cannot reach the groups of other shards"))
		return
	}
	if locksElsewhere(step) && !s.options.HasQuorum(g.id) {
		// In the log it would be in doubt until the group has its majority back, and keys would stay locked.
		s.answer(c, &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: fmt.Sprintf("group %d has no quorum: most of its replicas cannot be reached", g.id)})
		return
	}
	limitMoment(step, g)
	switch cmd := step.Command.(type) {
	case *machine.Prepare:
		if step.Runs {
			g.txns.runElsewhere(cmd, s.now())
		}
		s.prepare(host, g, c, cmd, step)
	case *machine.Decide:
		if r.Spread != nil {
			s.writeSpread(host, g, c, cmd, r.Spread)
			return
		}
		s.decide(host, g, c, cmd, step.Results)
	case *machine.Resolve:
		s.resolve(host, g, cmd, func(r *flotillav1.Response) { s.answer(c, r) })
	case *machine.AskVerdict:
		s.askVerdict(host, g, c, cmd)
	default:
		s.read(host, &readyRead{call: c, group: g, shard: r.Shard, parts: step.CloneReads()}, q)
	}
}

// locksElsewhere reports whether other groups keep keys locked until this step is decided.
func locksElsewhere(t *requests.TxnStep) bool {
	switch c := t.Command.(type) {
	case *machine.Prepare:
		return len(c.Parts) > 0
	case *machine.Decide:
		return len(c.Participants) > 0
	}
	return false
}

// limitMoment limits the moment in the step's command to what the group believes.
func limitMoment(t *requests.TxnStep, g *group) {
	switch c := t.Command.(type) {
	case *machine.Prepare:
		c.Moment = g.credible(c.Moment)
	case *machine.Decide:
		c.Moment = g.credible(c.Moment)
	case *machine.Resolve:
		c.Moment = g.credible(c.Moment)
	case *machine.AskVerdict:
		c.Moment = g.credible(c.Moment)
	}
}

// needsLevel is the answer of a group that does not have the level for a request yet.
func (s *Server) needsLevel(g *group, level uint32) *flotillav1.Response {
	switch {
	case s.clusterLevel() >= level:
		return busy("group %d gets feature level %d in a moment, which this request needs", g.id, level)
	case level >= protocol.Level3:
		return invalid("a value can have %d bytes until flotilla upgrade finish has run", limits.ValueBytesMax)
	}
	return busy("transactions on several shards need feature level %d: upgrade all nodes, and then run flotilla upgrade finish", protocol.Level2)
}

// prepare locks a participant's keys. If the client repeats the request, it is answered from memory,
// and shows that the client still works on the transaction. For that it needs no parts.
func (s *Server) prepare(host Host, g *group, c *call, cmd *machine.Prepare, step *requests.TxnStep) {
	t := &g.txns
	number := machine.TxnNumber{Shard: cmd.Shard, ID: cmd.Session.ID, Seq: cmd.Session.Seq}
	t.mu.Lock()
	x := t.open[number]
	if x != nil && x.intent != nil {
		x.doubt.patience = step.Patience
		x.doubt.postpone(s.now())
		in := x.intent
		t.mu.Unlock()
		s.answer(c, &flotillav1.Response{Verdict: flotillav1.Txn_Verdict(in.Verdict), ResultBytes: in.ResultBytes, Moment: g.machine.moment.Load()})
		return
	}
	if x != nil || len(cmd.Parts) == 0 {
		t.mu.Unlock()
		why := "the group has no locks of this transaction yet"
		if len(cmd.Parts) > 0 { // the client has repeated it; the first message keeps its position
			why = "the transaction is waiting in line for its locks"
		}
		s.answer(c, lockedAnswer(why))
		return
	}
	x = t.openTxn(number, keysOfParts(cmd.Parts))
	x.doubt.patience = step.Patience
	w := &waiter{group: g, call: c, impatient: !step.Wait}
	w.Mode, w.Keys, w.Locks = locks.Lock, x.Keys, &x.Holder
	x.prepare = w
	t.mu.Unlock()
	s.proposeWhenFree(host, w, machine.EncodeCommand(cmd), func(r *flotillav1.Response) { s.answer(c, r) })
}

// decide has the group decide a transaction. If the client wants the participants' results, it gets
// the answer when they have confirmed.
func (s *Server) decide(host Host, g *group, c *call, cmd *machine.Decide, results bool) {
	w := &waiter{group: g, call: c}
	w.Mode, w.Keys = locks.Decide, keysOfParts(cmd.Parts)
	home := machine.TxnNumber{Shard: cmd.Shard, ID: cmd.Session.ID, Seq: cmd.Session.Seq}
	s.proposeWhenFree(host, w, machine.EncodeCommand(cmd), func(r *flotillav1.Response) {
		committed := r.GetCode() == flotillav1.Code_OK && r.GetVerdict() != flotillav1.Txn_ABORTED
		if committed && !r.GetReplayed() {
			s.stats.txnsCommitted.Add(1)
		}
		if !results || !committed || len(cmd.Participants) == 0 {
			s.answer(c, r)
			return
		}
		t := &g.txns
		t.mu.Lock()
		if t.closed != nil || w.isOver() {
			t.mu.Unlock()
			s.answer(c, resultsMissing("this node"))
			return
		}
		x, waits := t.want(&machine.Decision{Home: home, Verdict: machine.Verdict(r.GetVerdict()), Participants: cmd.Participants}, w)
		w.decided = x
		if !waits {
			w.results = x.answers()
		}
		w.run = func() {
			r.Parts = w.results
			s.answer(c, r)
		}
		t.updateBusy()
		t.mu.Unlock()
		if !waits {
			w.run()
			return
		}
		s.txns.look(g, true)
	})
}

// resolve carries out what was decided here. Requests that wait for the transaction's keys are
// proposed right behind it, so that they need not wait until it is committed.
func (s *Server) resolve(host Host, g *group, cmd *machine.Resolve, done func(*flotillav1.Response)) {
	t := &g.txns
	t.mu.Lock()
	var behind []*locks.Waiter
	var gone *waiter
	x := t.open[cmd.Number]
	if x != nil && x.intent != nil && !x.IsReleasing() {
		behind = t.Releasing(&x.Holder, true)
		if cmd.Verdict == machine.VerdictAborted {
			s.stats.txnsAborted.Add(1)
		}
	}
	if x != nil && x.prepare != nil && t.Has(&x.prepare.Waiter) {
		gone = x.prepare
	}
	t.mu.Unlock()
	if gone != nil && cmd.Verdict == machine.VerdictAborted { // no request may wait behind it
		s.answer(gone.call, lockedAnswer("the client has given the transaction up"))
	}
	host.ProposeUrgent(g.id, machine.EncodeCommand(cmd), func(res multiraft.Result) {
		r := s.result(host, g, res)
		if r.GetCode() != flotillav1.Code_OK {
			t.mu.Lock()
			if x := t.open[cmd.Number]; x != nil {
				t.Releasing(&x.Holder, false)
			}
			t.mu.Unlock()
		}
		done(r)
	})
	t.mu.Lock()
	t.resume(behind)
	t.mu.Unlock()
	s.continueRequests(g)
}

// askVerdict answers a participant with what this group, the home, has decided.
func (s *Server) askVerdict(host Host, g *group, c *call, cmd *machine.AskVerdict) {
	t := &g.txns
	t.mu.Lock()
	x := t.byHome[cmd.Home]
	t.mu.Unlock()
	if x != nil { // a decision never changes
		s.answer(c, &flotillav1.Response{Verdict: flotillav1.Txn_Verdict(x.Verdict), Moment: g.machine.moment.Load()})
		return
	}
	host.ProposeUrgent(g.id, machine.EncodeCommand(cmd), func(res multiraft.Result) { s.answer(c, s.result(host, g, res)) })
}

// result is the response to a step that was proposed.
func (s *Server) result(host Host, g *group, res multiraft.Result) *flotillav1.Response {
	if res.Err != nil {
		return s.failure(host, g.id, res.Err)
	}
	a := res.Value.(*machine.Answer)
	r := requests.EncodeAnswer(a, 0)
	if a.Refused == machine.CodeMoved {
		r.Parts = []*flotillav1.TxnAnswer{{Shard: uint64(a.Shard)}}
	}
	return r
}

// proposeWhenFree proposes a step when its keys are free, and calls then with the answer.
func (s *Server) proposeWhenFree(host Host, w *waiter, encoded []byte, then func(*flotillav1.Response)) {
	w.Bytes = len(encoded)
	w.run = func() {
		host.Propose(w.group.id, encoded, func(res multiraft.Result) {
			w.call.wasLogged(res)
			r := s.result(host, w.group, res)
			if !s.retryIfLocked(w, r.GetLocked()) {
				then(r)
			}
		})
	}
	s.wait(w)
}
