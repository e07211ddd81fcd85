package machine

import (
	"bytes"
	"slices"
)

// This file implements Op.MustSucceed, which cancels a whole write or transaction if the operation fails. A batch of the
// store has no rollback, so the operations are first tried on an in-memory overlay (a forecast). If such an operation fails
// there, the request is "undone": it changes nothing, and its sequence number can never take effect.
//
// In a transaction on several groups, a participant does not know whether the deciding group (the home) will select Ops or
// Otherwise. So it reports the failures of both, and the Decide tells the home about them. The keys stay locked until then,
// so what has passed its dry run also succeeds at Resolve.

// Failure is the result that an operation with MustSucceed would have.
type Failure struct {
	InOtherwise bool
	// Index is the operation's position in its branch. In a transaction, it counts through all parts in the group.
	Index  int
	Result Result
}

// undoneMessage is recorded, so it must never change.
const undoneMessage = "nothing was changed, because an operation would fail"

func undone(compared bool, failures []Failure) *Answer {
	return &Answer{Refused: CodeInvalid, Message: undoneMessage, Undone: true, Compared: compared, Failures: failures}
}

// lastTried returns the index of the last operation with MustSucceed, or -1.
func lastTried(ops []Op) int {
	i := len(ops) - 1
	for i >= 0 && !ops[i].MustSucceed {
		i--
	}
	return i
}

func needsDryRun(ops []Op) bool { return lastTried(ops) >= 0 }

// try returns the first failure that the operations would have, or nil. It changes nothing.
func (x *effects) try(ops []Op) (*Failure, error) {
	ops = ops[:lastTried(ops)+1]
	if len(ops) == 0 {
		return nil, nil
	}
	f := &forecast{view: x.view}
	x.view, x.forecast = f, f
	defer func() { x.view, x.forecast = f.view, nil }()
	if err := x.loadComparedStrings(ops); err != nil {
		return nil, err
	}
	for i := range ops {
		f.dropsWrites = i == len(ops)-1
		result, err := x.tryOne(&ops[i])
		if err != nil {
			return nil, err
		}
		if ops[i].MustSucceed && result.Status != StatusDone && result.Status != StatusAbsent {
			// The value may belong to the entry, and an intent outlives that.
			result.Value = bytes.Clone(result.Value)
			return &Failure{Index: i, Result: result}, nil
		}
	}
	return nil, nil
}

func (x *effects) tryOne(o *Op) (Result, error) {
	switch {
	case o.Kind == OpScan:
		return Result{}, nil
	case x.forecast.comparesNewVersion(o, x.storeKey(o.Key)):
		// The caller cannot know that version, so it cannot have meant it.
		return Result{Status: StatusConditionFailed, Existed: true}, nil
	}
	return x.do(o)
}

// loadComparedStrings copies the large strings whose values the operations compare into the forecast, if they may grow
// before that. Pages are read with iterators, which do not see the forecast.
func (x *effects) loadComparedStrings(ops []Op) error {
	mayHaveGrown := false
	for i := range ops {
		o := &ops[i]
		mayHaveGrown = mayHaveGrown || o.Kind == OpAppend
		if !mayHaveGrown || o.Condition != putIfValue {
			continue
		}
		r, exists, err := x.readOld(o)
		if err != nil {
			return err
		}
		if exists {
			x.forecast.set(x.storeKey(o.Key), &r)
		}
	}
	return nil
}

// try returns the first failure of each part in the branch that a verdict selects.
func (p *partsRun) try(verdict Verdict) (failures []Failure, err error) {
	opsBefore := 0
	for i, sh := range p.shards {
		ops := p.parts[i].branch(verdict)
		if needsDryRun(ops) {
			x := p.m.scratch.effectsOn(p.b, sh, p.m.state.Time, p.m)
			failure, err := x.try(ops)
			if err != nil {
				return nil, err
			}
			p.m.scratch.workBytes += x.bytesRead
			if failure != nil {
				failure.InOtherwise = verdict != VerdictComparesHold
				failure.Index += opsBefore
				failures = append(failures, *failure)
			}
		}
		opsBefore += len(ops)
	}
	return failures, nil
}

// tryPossibleBranches returns the failures of a participant whose own compares have had the given result.
func (p *partsRun) tryPossibleBranches(verdict Verdict) (failures []Failure, err error) {
	if verdict == VerdictComparesHold {
		if failures, err = p.try(VerdictComparesHold); err != nil {
			return nil, err
		}
	}
	otherwise, err := p.try(VerdictCompareFailed)
	return slices.Concat(failures, otherwise), err
}

func encodeFailures(e *encoder, failures []Failure) {
	e.uint(uint64(len(failures)))
	for i := range failures {
		e.bool(failures[i].InOtherwise)
		e.uint(uint64(failures[i].Index))
		failures[i].Result.encode(e)
	}
}

func decodeFailures(d *decoder) (failures []Failure) {
	for range d.count() {
		if d.err != nil {
			return nil
		}
		failures = append(failures, Failure{InOtherwise: d.bool(), Index: int(d.uint()), Result: decodeResult(d)})
	}
	return failures
}
