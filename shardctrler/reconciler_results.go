package shardctrler

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file handles the responses to the operations and moves that the reconciler has sent to the leaders of groups. It
// schedules retries and polls, and returns the commands that record the outcomes in the config group.

const (
	sendBackoffMin = 20 * time.Millisecond
	sendBackoffMax = time.Second
	// The first quickRetries retries wait at most sendBackoffQuick, because a new group soon elects a leader.
	quickRetries     = 50
	sendBackoffQuick = 100 * time.Millisecond
	// resendAfter is the delay before a membership change that was accepted but not yet observed is sent again.
	resendAfter = 500 * time.Millisecond
	// transferTimeout is how long a leader transfer is retried before it is abandoned.
	transferTimeout = 5 * time.Second
	// changeTimeout is how long a refused membership change is retried before it is abandoned.
	changeTimeout = 10 * time.Second
	// transferHold is how long a group keeps its leader after a transfer.
	transferHold = planner.TransferHold
	// transferHoldBrief replaces transferHold if the leader is slow or in maintenance, or the members have changed. It is
	// longer than observeEvery, so that the reports show by then whether the transfer has worked.
	transferHoldBrief = 5 * time.Second
)

// These constants set how often the leader of a move's target is polled. Polling is frequent at first, because most
// moves are short.
const (
	movePollMin = 10 * time.Millisecond
	movePollMax = time.Second
	// Between those bounds, the interval is the move's age divided by movePollDivisor.
	movePollDivisor = 8
	// If more than fewMovesMax moves run, they are polled together, at multiples of moveRound. Their results then share a
	// turn, a log entry and a shard map, and one decision begins their successors.
	fewMovesMax = 4
	moveRound   = 50 * time.Millisecond
)

// SendResult is the outcome of an attempt.
type SendResult struct {
	Operation topology.OperationID
	Accepted  bool
	// Leader is the node that leads the group, or 0 if that is unknown.
	Leader raft.NodeID
	Detail string
	// Move is the progress of an accepted move, and nil otherwise.
	Move *flotillav1.MoveReport
	// Shards and Epoch are the shards and the membership epoch of a group that has accepted a Settle.
	Shards []*flotillav1.ShardStatus
	Epoch  uint64
}

// Result converts the response or the error to the outcome of the attempt.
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
		// The operation has ended.
		return nil
	}
	a.running, a.lastResponse = false, result.Detail
	a.adjustTimeout(in)
	m, isMove := in.State.Move(result.Operation)
	o, _ := in.State.Operation(result.Operation)
	lacksReport := isMove && result.Move == nil
	if !result.Accepted || lacksReport {
		a.fail(in.Now, result)
		return r.giveUp(in.Now, o, a, result)
	}
	a.failures = 0
	if isMove {
		command := a.recordMove(in.Now, m, result)
		if r.hasManyMoves {
			a.notBefore = nextRound(in.Now, a.notBefore)
		}
		return command
	}
	a.notBefore = in.Now.Add(resendAfter)
	switch body := o.Body.(type) {
	case topology.ChangeMembership, topology.Recover:
		// The operation ends when the new membership is observed.
		return nil
	case topology.Settle:
		return shardsReportCommand(in.State, o, result)
	case topology.TransferLeader:
		r.holdLeader(in.Now, body)
	}
	return topology.Finish{Operation: o.ID, Done: true, Detail: result.Detail}
}

// nextRound returns the first round of polls that begins after now. It skips rounds that end before the poll is due.
func nextRound(now, due time.Time) time.Time {
	next := now.Add(moveRound - time.Duration(now.UnixNano())%moveRound)
	return next.Add(max(due.Sub(next), 0).Truncate(moveRound))
}

// fail schedules the retry of a failed attempt. The first retry is immediate if the response names the leader.
func (a *sendState) fail(now time.Time, result SendResult) {
	a.failures++
	a.nextTarget = result.Leader
	a.notBefore = now.Add(a.backoff())
	if result.Leader != 0 && a.failures == 1 {
		a.notBefore = now
	}
}

// backoff returns how long to wait after the failures so far.
func (a *sendState) backoff() time.Duration {
	limit := sendBackoffQuick
	if a.failures > quickRetries {
		limit = sendBackoffMax
	}
	return backoff.Backoff{First: sendBackoffMin, Max: limit}.Delay(a.failures - 1)
}

// giveUp returns the command that ends an operation that has been refused for too long, or nil if it should be
// retried.
func (r *Reconciler) giveUp(now time.Time, o topology.Operation, a *sendState, result SendResult) topology.Command {
	age := now.Sub(a.began)
	transfer, isTransfer := o.Body.(topology.TransferLeader)
	_, isChange := o.Body.(topology.ChangeMembership)
	switch {
	case isTransfer && age > transferTimeout:
		r.holdLeader(now, transfer)
	case isChange && result.Leader == 0 && age > changeTimeout:
		// A new plan may fit the current state better. If the abandoned change still takes effect, the leader will
		// report the new membership.
	default:
		return nil
	}
	return topology.Finish{Operation: o.ID, Detail: "given up: " + result.Detail}
}

// endedTransfer is the time at which a leader transfer ended, and the group's epoch then.
type endedTransfer struct {
	at    time.Time
	epoch uint64
}

// holdLeader blocks further leader transfers in the group for a while.
func (r *Reconciler) holdLeader(now time.Time, t topology.TransferLeader) {
	r.transfers[t.Group] = endedTransfer{now, t.Epoch}
}

// isHeld reports whether a recent transfer blocks another one.
func (r *Reconciler) isHeld(in TurnInput, g *topology.ObservedGroup) bool {
	last, held := r.transfers[g.ID]
	// The leader of a replica that moves hands over to any voter. The preferred leader is chosen only among the new members.
	isBrief := g.Epoch != last.epoch || topology.MustHandOver(in.State, g.Leader)
	return held && (in.Now.Sub(last.at) < transferHoldBrief || !isBrief)
}

// retryAt makes a group's failed operations and moves retry at once at its new leader.
func (r *Reconciler) retryAt(in TurnInput, h LeaderHint) {
	retry := func(id topology.OperationID) {
		if a := r.attempts[id]; a != nil && !a.running && a.failures > 0 {
			a.nextTarget, a.notBefore = h.Node, in.Now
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

// shardsReportCommand converts the response to a Settle into a command. It returns nil if the response has nothing new.
func shardsReportCommand(s *topology.State, o topology.Operation, result SendResult) topology.Command {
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

// moveProgress is what the leader of a move's target last reported.
type moveProgress struct {
	hasReport bool
	phase     string
	bytes     int64
	// advancedAt is when the move last made progress, or zero if it has made none since this node became the leader of
	// the config group.
	advancedAt time.Time
}

// recordMove records what the leader of the target has reported, and returns the command that reports a new state.
func (a *sendState) recordMove(now time.Time, m topology.Move, result SendResult) topology.Command {
	report, phase := result.Move, result.Move.GetPhase()
	hasChanged := a.progress.hasReport && (a.progress.phase != phase || a.progress.bytes != report.GetBytesDone())
	if activityOf(report) != noActivity || hasChanged {
		a.progress.advancedAt = now
	}
	a.progress.hasReport, a.progress.phase, a.progress.bytes = true, phase, report.GetBytesDone()
	a.lastResponse = phase
	if waitingFor := report.GetWaitingFor(); waitingFor != "" {
		a.lastResponse += ", waiting for " + waitingFor
	}
	a.nextTarget = result.Leader
	state := moveStateOf(phase)
	if m.Cancel && report.GetCancelRefused() && state == topology.MoveOrdered {
		a.lastResponse += "; it was too late to cancel"
	}
	if state == m.State || state == topology.MoveOrdered {
		a.notBefore = now.Add(min(max(now.Sub(a.began)/movePollDivisor, movePollMin), movePollMax))
		return nil
	}
	a.notBefore = now
	return topology.ReportMove{Move: m.ID, State: state, Pause: report.GetPauseUs(), Bytes: report.GetBytesTotal()}
}

// The phases of a move, as reports name them.
const (
	phaseImporting  = "importing"
	phaseCatchingUp = "catching-up"
	phaseHandingOff = "handing-off"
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
