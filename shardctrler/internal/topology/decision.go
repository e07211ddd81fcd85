package topology

import (
	"hash/fnv"
	"slices"
)

// DecisionID numbers decisions in the order in which they were made.
type DecisionID uint64

// Decision is a plan or an operator's order, with all its inputs. It is immutable. The events and moves that refer
// to it record its outcome.
type Decision struct {
	ID DecisionID
	// Time is in Unix milliseconds.
	Time int64

	// The field Planned holds the operations of a plan. The field Made has the same length. It holds the ID that each
	// operation got when it was committed, or 0 if the operation was refused.
	Planned []Operation
	Made    []OperationID
	// Order is the operator's encoded command, or nil if the decision is a plan. Digest is a hash of the state after
	// that command.
	Order  []byte
	Digest uint64

	// Inputs is what the decision was made from, encoded by packInputs. It is empty if that was too large.
	Inputs []byte
}

// Limits of the stored decisions.
const (
	decisionsMax = 1_024
	// decisionBytesMax limits the total size. Beyond it, the oldest decisions are deleted.
	decisionBytesMax = 8 << 20
	// inputsBytesMax limits the stored bytes of a decision's inputs. unpackedInputsMax limits them after decompression.
	inputsBytesMax    = 1 << 20
	unpackedInputsMax = 64 << 20
)

// size is roughly the memory that the decision takes.
func (d *Decision) size() int {
	size := len(d.Inputs) + len(d.Order) + 64
	for _, o := range d.Planned {
		size += len(o.Reason) + 64
		switch b := o.Body.(type) {
		case CreateGroups:
			size += 8*len(b.Owners) + 64*len(b.Groups)
		case ChangeMembership:
			size += 32 * len(b.Members)
		case Reassign:
			size += 16 * len(b.Shards)
		case Rebalance:
			size += 16*len(b.Shards) + 64*len(b.Add)
		}
	}
	return size
}

// CommitPlan returns the command that commits a plan, with the inputs of the plan.
func CommitPlan(s *State, o Observed, planned []Operation) Commit {
	return Commit{Operations: planned, Applied: s.Applied, Inputs: packInputs(s, o.withoutUnusedLoads(planned))}
}

// Digest hashes a state without its times, log indexes, event numbers and ended moves.
func (s *State) Digest() uint64 {
	stripped := *s
	stripped.Applied, stripped.Revision, stripped.Time, stripped.LastEvent, stripped.LastDecision = 0, 0, 0, 0, 0
	stripped.Moves = Without(s.Moves, func(m Move) bool { return !m.Active() })
	h := fnv.New64a()
	h.Write(encodeInputs(&stripped, Observed{}))
	return h.Sum64()
}

// applyOrder applies an order of an operator, and stores it as a decision if it had an effect.
func (d *draft) applyOrder(c Command, applyCommand func() any) any {
	var inputsBefore []byte
	// If earlier commands of the same entry have changed the state, the order starts from the draft, not from d.base.
	if d.hasChanged() {
		inputsBefore = encodeInputs(&d.State, Observed{})
	}
	lastEvent := d.LastEvent
	d.decision = d.LastDecision + 1
	answer := applyCommand()
	decision := Decision{ID: d.decision, Time: d.Time, Order: EncodeCommand(c)}
	d.decision = 0
	if _, refused := answer.(error); refused || d.LastEvent == lastEvent {
		// The order had no effect.
		return answer
	}
	d.beginOldestMoves()
	editHolds(d).tidy()
	decision.Digest = d.Digest()
	if inputsBefore == nil {
		inputsBefore = encodeInputs(d.base, Observed{})
	}
	if len(inputsBefore) <= inputsBytesMax {
		decision.Inputs = inputsBefore
	}
	d.addDecision(decision)
	return answer
}

// withClippedReasons returns a copy of the operations with their reasons truncated for storage.
func withClippedReasons(operations []Operation) []Operation {
	copies := slices.Clone(operations)
	for i := range copies {
		copies[i].Reason = Clip(copies[i].Reason)
	}
	return copies
}

// addDecision stores a decision, and deletes the oldest ones beyond the limits.
func (d *draft) addDecision(decision Decision) {
	d.LastDecision = decision.ID
	d.touchMeta()
	put(d, &d.Decisions, decision)
	bytes := 0
	for i := range d.Decisions {
		bytes += d.Decisions[i].size()
	}
	for len(d.Decisions) > decisionsMax || (bytes > decisionBytesMax && len(d.Decisions) > 1) {
		bytes -= d.Decisions[0].size()
		removeOldest(d, &d.Decisions)
	}
}
