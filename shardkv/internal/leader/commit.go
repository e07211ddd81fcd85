package leader

import (
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// This file proposes the log entry of a request once no transaction or other holder blocks its keys, and handles the
// result. It also has the two proposals that keep a retried request from taking effect twice: numberClosing and
// duplicateCheck.

// decodedCommand returns the given command if it is not nil. Otherwise it decodes r.Command.
func (r *Request) decodedCommand(command machine.Command) machine.Command {
	if command != nil {
		return command
	}
	command, err := machine.DecodeCommand(r.Command, nil)
	assert.That(err == nil, "the command of a request cannot be decoded")
	return command
}

// partsOf returns the per-shard parts of a command. buf is the memory for the single part of a Write.
func partsOf(command machine.Command, buf *[1]machine.TxnPart) []machine.TxnPart {
	switch c := command.(type) {
	case *machine.Write:
		buf[0] = machine.TxnPart{Shard: c.Shard, Compares: c.Compares, Ops: c.Ops, Otherwise: c.Otherwise}
		return buf[:]
	case *machine.Prepare:
		return c.Parts
	case *machine.Decide:
		return c.Parts
	}
	return nil
}

// commitWhenFree commits a request when none of its keys is held. At a follower the proposal fails.
func (g *Group) commitWhenFree(r *Request, command machine.Command) {
	if r.IfHeld == Skip {
		g.skipWrites(r)
	}
	var buf [1]machine.TxnPart
	if parts := partsOf(r.decodedCommand(command), &buf); g.now.IsLeader && (r.ticket() != 0 || g.isAnyHeld(parts)) {
		r.waiter = newWaiter(r, r.mode).addKeys(parts)
		g.enter(r)
		return
	}
	g.commit(r)
}

// A hand-off is the entry with which the source group of a move stops serving the shard. Clients wait from the source's
// last answer to the target's first one. To keep this pause short, the source proposes HandOff right behind clients'
// requests for the shard. These requests succeed, and their answers tell the clients of the new group. Writes that
// arrive while HandOff is being committed are refused, with a redirect to that group. So the clients' next requests are
// already waiting at the target when it proposes Activate, and are committed together with it.

// commit proposes the command of a request, unless it is a write to a shard that is handed off.
//
// The state machine would refuse such a write anyway, so it is refused without a log entry. This is safe while HandOff
// is in flight, and afterwards as long as the shard has not come back. A node that has been the leader since HandOff
// would know if the shard had come back. A new leader may not have applied all entries yet, so it first waits for a
// read index.
func (g *Group) commit(r *Request) {
	export, exporting := g.replica.Moves().FindExport(r.Shard)
	isHandedOff := exporting && export.Record.State == machine.ShardHandedOff
	isLeaving := exporting && !isHandedOff && g.replica.IsLeaving(r.Shard)
	wouldBeRefused := r.Kind == Write && (isHandedOff || isLeaving)
	switch {
	case !wouldBeRefused || !g.now.IsLeader:
		g.propose(r)
	case isLeaving || export.Export.HandOffTerm == g.now.Term:
		g.answer(Answer{Request: r, Result: machine.NotServed(g.id, r.Shard, export.Record)})
	default:
		g.requestReadIndex(r)
	}
}

func (g *Group) propose(r *Request) {
	r.state = proposed
	g.out.Proposals = append(g.out.Proposals, Proposal{Command: r.Command, Subject: r})
}

// proposeCommand encodes and proposes a command that does not come directly from a request.
func (g *Group) proposeCommand(command machine.Command, urgent bool, subject Subject) {
	p := Proposal{Command: machine.EncodeCommand(command), Urgent: urgent, Subject: subject}
	g.out.Proposals = append(g.out.Proposals, p)
}

// requestReadIndex asks the caller for a read index, so that a request is not redirected because of a stale shard state.
func (g *Group) requestReadIndex(r *Request) {
	r.state = waiting
	g.out.Confirmations = append(g.out.Confirmations, r)
}

// onReadIndex redirects a request, unless its shard has come back.
func (g *Group) onReadIndex(r *Request, err error) {
	state, peer := g.replica.State(r.Shard)
	export, _ := g.replica.Moves().FindExport(r.Shard)
	switch {
	case r.state == answered:
	case r.Kind == Write && (err != nil || export.Record.State != machine.ShardHandedOff):
		g.propose(r)
	case r.Kind == Write:
		g.answer(Answer{Request: r, Result: machine.NotServed(g.id, r.Shard, export.Record)})
	case err != nil:
		g.fail(r, err)
	case state.Serves():
		g.schedule(r)
	default:
		g.answer(Answer{Request: r, Result: machine.NotServed(g.id, r.Shard, machine.ShardRecord{Peer: peer})})
	}
}

// applied handles the result of the request's own command.
func (r *Request) applied(g *Group, a *machine.Answer, err error) {
	if err == nil && !r.IsSettledBy(a) {
		if r.waiter == nil {
			r.waiter = newWaiter(r, r.mode).addKeys(partsOf(r.decodedCommand(nil), new([1]machine.TxnPart)))
		}
		g.onHeld(r, nil)
		return
	}
	g.abandon(r)
	if err == nil && r.mode == locks.Decide {
		g.answerDecide(r, a)
		return
	}
	g.answer(Answer{Request: r, Result: a, Err: err})
}

// numberClosing is a proposal that closes the sequence number of a request before the request is refused. The client
// will resend the operations under new numbers, so no attempt with the old number may take effect later.
type numberClosing struct {
	request *Request
	refusal *Refusal
}

// closeAndRefuse refuses a request permanently. If another attempt has taken effect, the request gets that attempt's
// answer.
func (g *Group) closeAndRefuse(r *Request, reason *Refusal) {
	number := r.sessionNumber()
	if number.Seq == 0 {
		g.fail(r, reason)
		return
	}
	r.state = closing
	g.proposeCommand(&machine.Outcome{Shard: r.Shard, ID: number.ID, Seq: number.Seq}, false /* urgent */, &numberClosing{r, reason})
}

// sessionNumber returns the sequence number of a program or of a write to several shards. It is zero for other requests.
func (r *Request) sessionNumber() machine.Session {
	switch r.Kind {
	case RunProgram:
		return r.Program.Session
	case Write:
		if c, ok := r.decodedCommand(nil).(*machine.Decide); ok {
			return c.Session
		}
	}
	return machine.Session{}
}

func (c *numberClosing) applied(g *Group, a *machine.Answer, err error) {
	r := c.request
	switch {
	case err != nil:
		g.fail(r, err)
	case a.Outcome == machine.OutcomeNotApplied:
		c.refusal.IsNumberClosed = true
		g.fail(r, c.refusal)
	case a.Outcome == machine.OutcomeExpired && c.refusal.Reason == SendSeparately:
		// The client knows whether it has sent an earlier attempt that may have taken effect.
		g.fail(r, c.refusal)
	case a.Outcome == machine.OutcomeExpired:
		// The state machine refuses the duplicate check, and its refusal includes a creation time that the client
		// can use for its next session.
		g.checkDuplicate(&duplicateCheck{request: r, fallback: Answer{Request: r, Err: refusal(Busy, "the session has ended")}})
	default:
		// An earlier attempt has taken effect, or the state machine has refused the command.
		if c.refusal.Reason == SendSeparately {
			a.Replayed = a.Outcome == machine.OutcomeApplied
		}
		a.Outcome = 0
		g.answer(Answer{Request: r, Result: a})
	}
}

// duplicateCheck is a proposal that checks whether a program's sequence number already has a recorded answer. If it
// does, the program gets that answer. The proposal has a compare that always fails, so it changes nothing.
type duplicateCheck struct {
	request *Request
	// fallback is the answer if the program is not a duplicate and batch is nil.
	fallback Answer
	// batch, if not nil, is retried when all its checks have finished.
	batch *Batch
}

func (g *Group) checkDuplicate(check *duplicateCheck) {
	r := check.request
	if r.Program.Session.Seq == 0 || r.state == answered {
		check.applied(g, new(machine.Answer), nil)
		return
	}
	failingPart := machine.TxnPart{Shard: r.Shard, Compares: []machine.Compare{machine.VersionIs([]byte{0}, ^uint64(0))}}
	programs := []machine.ProgramAnswer{{Shard: r.Shard, Session: r.Program.Session}}
	g.proposeCommand(&machine.ProgramBatch{Programs: programs, Parts: []machine.TxnPart{failingPart}}, false /* urgent */, check)
}

func (check *duplicateCheck) applied(g *Group, a *machine.Answer, err error) {
	if err != nil || a.Replayed || a.Refused != machine.CodeOK {
		g.answer(Answer{Request: check.request, Result: a, Err: err})
	}
	if check.batch == nil {
		g.answer(check.fallback)
		return
	}
	check.batch.checksInFlight--
	if check.batch.checksInFlight == 0 {
		g.retry(check.batch)
	}
}
