package shardctrler

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	sendBackoffMin = 20 * time.Millisecond
	sendBackoffMax = time.Second
	// sendsQuick is how many attempts wait at most sendBackoffQuick, because a new group elects its leader soon.
	sendsQuick       = 50
	sendBackoffQuick = 100 * time.Millisecond
	// resend is when to repeat a membership change that was accepted but not observed.
	resend = 500 * time.Millisecond
	// transferTimeout is when to give up a leader transfer that is not accepted.
	transferTimeout = 5 * time.Second
	// changeTimeout is when to give up a membership change that is refused.
	changeTimeout = 10 * time.Second
	// transferHold is how long a group keeps its leader after a transfer.
	transferHold = 30 * time.Second
)

// How often to ask the leader of the target about a move: often at first, because most moves are short.
const (
	movePollMin  = 10 * time.Millisecond
	movePollMax  = time.Second
	movePollPart = 8 // of the move's age
)

// SendResult is the outcome of an attempt.
type SendResult struct {
	Operation topology.OperationID
	Accepted  bool
	Leader    raft.NodeID // of the group; 0: not known
	Detail    string
	Move      *flotillav1.MoveReport // of an accepted move; otherwise nil
	// Shards are those of a group that accepted a Settle, and Epoch that of its membership.
	Shards []*flotillav1.ShardStatus
	Epoch  uint64
}

// Result converts the answer or the error to the outcome of the attempt.
func (s Send) Result(answer *flotillav1.ExecuteResponse, err error) SendResult {
	id := topology.OperationID(s.Request.OperationId)
	if err != nil {
		return SendResult{Operation: id, Detail: err.Error()}
	}
	return SendResult{Operation: id, Accepted: answer.Accepted, Leader: raft.NodeID(answer.LeaderNode), Detail: answer.Message,
		Move: answer.Move, Shards: answer.Shards, Epoch: answer.Epoch}
}

// recordResult records the outcome of an attempt, and returns the command that reports it, if any.
func (r *Reconciler) recordResult(in TurnInput, result SendResult) topology.Command {
	a := r.attempts[result.Operation]
	if a == nil {
		return nil // the operation has ended
	}
	a.running, a.last = false, result.Detail
	a.adjustTimeout(in)
	m, isMove := in.State.Move(result.Operation)
	o, _ := in.State.Operation(result.Operation)
	if !result.Accepted || isMove && result.Move == nil {
		a.fail(in.Now, result)
		return r.giveUp(in.Now, o, a, result)
	}
	a.failures = 0
	if isMove {
		return a.recordMove(in.Now, m, result)
	}
	a.notBefore = in.Now.Add(resend)
	switch o.Body.(type) {
	case topology.ChangeMembership, topology.Recover:
		return nil // it ends when the membership is observed
	case topology.Settle:
		return shardsReported(in.State, o, result)
	case topology.TransferLeader:
		r.holdLeader(in.Now, o)
	}
	return topology.Finish{Operation: o.ID, Done: true, Detail: result.Detail}
}

// fail sets where and when to try again: at once if the answer names the leader, unless the attempt before failed, too.
func (a *attempt) fail(now time.Time, result SendResult) {
	a.failures++
	a.target = result.Leader
	a.notBefore = now.Add(a.backoff())
	if result.Leader != 0 && a.failures == 1 {
		a.notBefore = now
	}
}

// backoff returns how long to wait after the failures so far.
func (a *attempt) backoff() time.Duration {
	limit := sendBackoffQuick
	if a.failures > sendsQuick {
		limit = sendBackoffMax
	}
	return backoff.Backoff{First: sendBackoffMin, Most: limit}.Wait(a.failures - 1)
}

// giveUp ends an operation that has been refused for too long; nil: it goes on.
func (r *Reconciler) giveUp(now time.Time, o topology.Operation, a *attempt, result SendResult) topology.Command {
	age := now.Sub(a.began)
	_, isTransfer := o.Body.(topology.TransferLeader)
	_, isChange := o.Body.(topology.ChangeMembership)
	switch {
	case isTransfer && age > transferTimeout:
		r.holdLeader(now, o)
	case isChange && result.Leader == 0 && age > changeTimeout:
		// A new plan may fit the present state better. If the change goes through after all, the epoch shows it.
	default:
		return nil
	}
	return topology.Finish{Operation: o.ID, Detail: "given up: " + result.Detail}
}

// holdLeader forbids leader transfers in the group of a transfer for a while.
func (r *Reconciler) holdLeader(now time.Time, o topology.Operation) {
	g, _ := o.Group()
	r.holds[g] = now.Add(transferHold)
}

// retryAt sends at once to a new leader what has failed so far.
func (r *Reconciler) retryAt(in TurnInput, h LeaderHint) {
	retry := func(id topology.OperationID) {
		if a := r.attempts[id]; a != nil && !a.running && a.failures > 0 {
			a.target, a.notBefore = h.Node, in.Now
		}
	}
	if o, pending := in.State.PendingFor(h.Group); pending {
		retry(o.ID)
	}
	for _, m := range in.State.Moves {
		if m.To == h.Group {
			retry(m.ID)
		}
	}
}

// shardsReported converts the answer to a Settle to a command; nil if the state has it all.
func shardsReported(s *topology.State, o topology.Operation, result SendResult) topology.Command {
	c := topology.ReportShards{Operation: o.ID, Epoch: result.Epoch}
	for _, w := range result.Shards {
		c.Shards = append(c.Shards, topology.Claim{Shard: shardmap.ShardID(w.GetShard()), Generation: shardmap.Generation(w.GetGeneration()),
			Serves: w.GetState() == "owned" || w.GetState() == "exporting", HandedOff: w.GetState() == "handed-off"})
	}
	if !s.IsNews(o, c) {
		return nil
	}
	return c
}

// progress is what the leader of a move's target last reported.
type progress struct {
	known bool
	phase string
	bytes int64
	at    time.Time // of the last progress; zero: none since this node leads
}

// recordMove records what the leader of the target has reported, and returns the command that reports a new state.
func (a *attempt) recordMove(now time.Time, m topology.Move, result SendResult) topology.Command {
	report, phase := result.Move, result.Move.GetPhase()
	// The report does not say how far a comparison of the copies is, so a move that compares makes progress.
	comparing := phase == phaseVerifying && report.GetWaitingFor() == "" || report.GetComparing()
	// Neither do its bytes show changes that replace values of the same size. A large shard catches up for minutes.
	catchingUp := phase == phaseCatchingUp && report.GetWaitingFor() == ""
	if comparing || catchingUp || a.progress.known && (a.progress.phase != phase || a.progress.bytes != report.GetBytesDone()) {
		a.progress.at = now
	}
	a.progress.known, a.progress.phase, a.progress.bytes = true, phase, report.GetBytesDone()
	a.last = phase
	if why := report.GetWaitingFor(); why != "" {
		a.last += ", waiting for " + why
	}
	a.target = result.Leader
	state := moveStateOf(phase)
	if m.Cancel && report.GetCancelRefused() && state == topology.MoveOrdered {
		a.last += "; it was too late to cancel"
	}
	if state == m.State || state == topology.MoveOrdered {
		a.notBefore = now.Add(min(max(now.Sub(a.began)/movePollPart, movePollMin), movePollMax))
		return nil
	}
	a.notBefore = now
	return topology.ReportMove{Move: m.ID, State: state, Pause: report.GetPauseUs(), Bytes: report.GetBytesTotal()}
}

// The phases of a move, as reports name them.
const (
	phaseImporting  = "importing"
	phaseCatchingUp = "catching-up"
	phaseVerifying  = "verifying"
	phaseDone       = "done"
	phaseCancelled  = "cancelled"
	phaseFailed     = "failed"
)

// moveStateOf converts a phase to the state that is recorded.
func moveStateOf(phase string) topology.MoveState {
	switch phase {
	case phaseVerifying:
		return topology.MoveServed
	case phaseDone:
		return topology.MoveDone
	case phaseCancelled:
		return topology.MoveCancelled
	case phaseFailed:
		return topology.MoveFailed
	}
	return topology.MoveOrdered
}
