package topology

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// apply is the state machine. It returns the state after the commands of one entry, the result of each command, and
// the records that changed. The result of a refused command is an error. apply modifies none of its arguments.
func apply(s *State, index raft.Index, stamp int64, commands []Command) (next *State, answers []any, changed []recordKey) {
	d := newDraft(s, index, stamp)
	answers = make([]any, len(commands))
	for i, c := range commands {
		answers[i] = d.apply(c)
	}
	if d.copied[recordMove] {
		d.beginOldestMoves()
		d.deleteOldMoves()
	}
	editHolds(d).tidy()
	if d.copied[recordEvent] && d.Has(protocol.Level7) {
		trimEvents(d)
	}
	next, changed = d.finish()
	return next, answers, changed
}

// apply applies one command to the draft, and returns its result, which is an error if the command is refused.
func (d *draft) apply(c Command) any {
	if init, ok := c.(Init); ok {
		return valueOrError(d.init(init))
	}
	if signed, ok := c.(UserOrder); ok && signed.Host != "" {
		return d.applyWithUser(signed) // The order may be an Init.
	}
	if !d.Initialised() {
		return ErrNotInitialised
	}
	switch c := c.(type) {
	case Register:
		return valueOrError(d.register(c))
	case Commit:
		return d.applyCommit(c)
	case Finish:
		return errorOrNil(d.finishOperation(c))
	case Observe:
		return errorOrNil(d.observe(c))
	case Prefer:
		return d.applyOrder(c, func() any { return errorOrNil(d.prefer(c)) })
	case ReportMove:
		return errorOrNil(d.reportMove(c))
	case StallMove:
		return errorOrNil(d.stallMove(c))
	case ReportFailures:
		d.reportFailures(c)
		return nil
	case ReportAbsence:
		d.reportAbsence(c)
		return nil
	case EndProbation:
		d.endProbation(c)
		return nil
	case SetSpeed:
		setSpeed(d, c)
		return nil
	case ReportPasses:
		d.reportPasses(c)
		return nil
	case ReportDispute:
		d.reportDispute(c)
		return nil
	case ReportFindings:
		d.reportFindings(c)
		return nil
	case RecordClears:
		c.applyTo(d)
		return nil
	case TakeOver:
		return errorOrNil(d.takeOver(c))
	case ReportShards:
		return errorOrNil(d.reportShards(c))
	case AdoptGroup:
		return errorOrNil(d.adoptGroup(c))
	case RemakeShard:
		return d.applyOrder(c, func() any { return errorOrNil(d.remakeShards([]shardmap.ShardID{c.Shard})) })
	case RemakeShards:
		if !d.Has(protocol.Level6) {
			return ErrRemakeOneByOne
		}
		return d.applyOrder(c, func() any { return errorOrNil(d.remakeShards(c.Shards)) })
	case goalOrder:
		if !d.Has(protocol.Level6) {
			return ErrGoalsNeedLevel6
		}
		return d.applyOrder(c, func() any { return c.applyTo(d) })
	case OrderMove:
		return d.applyOrder(c, func() any { return valueOrError(d.orderMove(c)) })
	case FinishMove:
		return d.applyOrder(c, func() any { return errorOrNil(d.finishMove(c)) })
	case CancelMove:
		return d.applyOrder(c, func() any { return errorOrNil(d.cancelMove(c)) })
	case PauseMoves, ResumeMoves, CancelAllMoves:
		return d.applyOrder(c, func() any { return errorOrNil(editHolds(d).apply(c)) })
	case ExpireHolds:
		expireMaintenances(d, max(c.Now, d.Time))
		return errorOrNil(editHolds(d).apply(c))
	case AddGroups:
		return d.applyOrder(c, func() any { return valueOrError(d.addGroups(c)) })
	case RemoveGroup:
		return d.applyOrder(c, func() any { return valueOrError(d.removeGroup(c)) })
	case DrainNode:
		return d.applyOrder(c, func() any { return errorOrNil(d.drainNode(c)) })
	case RemoveNode:
		return d.applyOrder(c, func() any { return errorOrNil(d.removeNode(c)) })
	case RaiseLevel:
		return d.applyOrder(c, func() any { return errorOrNil(d.raiseLevel(c)) })
	case RecoverGroup:
		return d.applyOrder(c, func() any { return errorOrNil(d.recoverGroup(c)) })
	case Set:
		return d.applyOrder(c, func() any { return errorOrNil(d.applySet(c)) })
	case PutUser:
		return errorOrNil(d.putUser(c))
	case DeleteUsers:
		return d.deleteUsers(c)
	case SetEnforced:
		d.enforce(c)
		return nil
	case NoteRestore:
		d.noteRestore(c)
		return nil
	case MissingRights:
		return errorOrNil(c.applyTo(d))
	case NameCertificates:
		return errorOrNil(c.applyTo(d))
	case AddFormerUsers:
		return errorOrNil(c.applyTo(d))
	case NoteServed:
		c.applyTo(d)
		return nil
	case RememberLocation:
		c.applyTo(d)
		return nil
	case RecoverUsers:
		c.applyTo(d)
		return nil
	case UserOrder:
		return d.applyWithUser(c)
	case Once:
		return d.applyOnce(c)
	}
	return Invalidf("unknown command %T", c)
}

// valueOrError returns err if it is not nil, and otherwise v.
func valueOrError[T any](v T, err error) any {
	if err != nil {
		return err
	}
	return v
}

// errorOrNil converts the error of a command that has no other result. It returns nil if the command succeeded.
func errorOrNil(err error) any {
	if err != nil {
		return err
	}
	return nil
}

// finishOperation ends a pending operation.
func (d *draft) finishOperation(c Finish) error {
	o, ok := d.Operation(c.Operation)
	if !ok {
		return nil
	}
	switch body := o.Body.(type) {
	case ChangeMembership:
		if c.Done {
			return Invalidf("operation %d ends when the membership of group %d is observed", o.ID, body.Group)
		}
		d.unassign(body)
	case Birth:
		if c.Done {
			d.recordBirth(body.Group)
		}
	}
	d.endOperation(o, c.Done, c.Detail)
	return nil
}

// commitOne checks one planned operation against the state. If it still fits, it either takes effect at once or becomes
// pending.
func (d *draft) commitOne(o Operation) error {
	if o.Body == nil {
		return errors.New("an operation without a body")
	}
	if id, onGroup := o.Group(); onGroup {
		if err := d.checkPending(id, o.Body); err != nil {
			return err
		}
	}
	o.At, o.Reason, o.Decision = d.Time, Clip(o.Reason), d.decision
	switch body := o.Body.(type) {
	case CreateGroups:
		return d.createGroups(o, body)
	case SetNodeState:
		return d.setNodeState(o, body)
	case Birth:
		return d.commitBirth(o, body)
	case TransferLeader:
		return d.commitTransfer(o, body)
	case ChangeMembership:
		return d.commitChange(o, body)
	case StartMove:
		return d.commitMove(o, body)
	case BeginMoves:
		return body.commit(d)
	case YieldMoves:
		return body.commit(d)
	case DestroyGroup:
		return d.destroyGroup(o, body)
	case SetPreferred:
		return d.setPreferred(o, body)
	case Reassign:
		return d.reassign(o, body)
	case Rebalance:
		return d.commitRebalance(o, body)
	case HoldCopies:
		return editHolds(d).commit(o, body)
	case NoteEffect:
		return d.noteEffect(o, body)
	case Settle:
		if _, inDoubt := d.doubt(body.Group); !inDoubt {
			return Stalef("group %d is not in doubt", body.Group)
		}
		d.addPending(o)
		return nil
	}
	return Invalidf("unknown operation %T", o.Body)
}

// checkPending refuses a new operation if its group already has a pending one, or if operationsMax operations are
// pending. A pending Settle is the exception: checkPending ends it, to make way for an operation of another kind.
func (d *draft) checkPending(id raft.GroupID, next Body) error {
	o, pending := d.PendingFor(id)
	_, isSettle := next.(Settle)
	if _, pendingSettle := o.Body.(Settle); pendingSettle && !isSettle {
		d.endOperation(o, false /* done */, "it gives way to a "+next.Kind())
		pending = false
	}
	if pending {
		return Stalef("operation %d on group %d is still pending", o.ID, id)
	}
	if len(d.Operations) >= operationsMax {
		return Stalef("%d operations are pending, which is the limit", len(d.Operations))
	}
	return nil
}

// applyCommit adds the operations that still fit the state. It stores them as a decision if the command includes the
// planner's inputs.
func (d *draft) applyCommit(c Commit) Committed {
	refusals := make([]error, len(c.Operations))
	if c.Applied != 0 {
		d.decision = d.LastDecision + 1
	}
	decision := Decision{ID: d.decision, Time: d.Time, Planned: withClippedReasons(c.Operations), Made: make([]OperationID, len(c.Operations)), Inputs: c.Inputs}
	accepted := false
	for i, o := range c.Operations {
		lastOperation := d.LastOperation
		if refusals[i] = c.checkPlacement(&d.State, o); refusals[i] == nil {
			refusals[i] = d.commitOne(o)
		}
		if refusals[i] == nil {
			accepted = true
			if d.LastOperation > lastOperation {
				decision.Made[i] = d.LastOperation
			}
		}
	}
	d.decision = 0
	if c.Applied != 0 && accepted {
		d.addDecision(decision)
	}
	return Committed{Refused: refusals}
}
