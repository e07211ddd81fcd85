package rsm

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// MemState is the state of a group in memory, for unit tests of an [ApplyFunc]. It needs no host, and
// has the limits and errors of a real group. Only one goroutine may use it at a time.
type MemState struct {
	// View shows the current keys, and stays valid.
	View
	// Now is the time that the next commands see. It begins at 2000-01-01, and only the test changes it.
	Now time.Time

	disk    *statestore.Model
	replica *statestore.Replica
}

// NewMemState returns an empty state.
func NewMemState() *MemState {
	disk := statestore.NewModel()
	replica := statestore.OpenModel(disk, nil).Replica(raft.ReplicaKey{Group: 1, Replica: 1})
	return &MemState{
		View: View{get: replica.Get, newIter: replica.NewIter},
		Now:  time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC),
		disk: disk, replica: replica,
	}
}

var errNotDeterministic = errors.New("rsm: the ApplyFunc is not deterministic: two calls gave different results or changes")

// Apply applies a command, and returns what [Group.Propose] would. It calls the ApplyFunc twice, as two replicas
// do, and fails without effect if the calls disagree.
func (m *MemState) Apply(apply ApplyFunc, command []byte) (result []byte, err error) {
	if apply == nil || m.replica == nil {
		return nil, errors.New("rsm: Apply needs a function, and a state from NewMemState")
	}
	if err := checkCommandSize(command); err != nil {
		return nil, err
	}
	batch, discardedBatch := m.replica.NewBatch(), m.replica.NewBatch()
	defer batch.Close()
	defer discardedBatch.Close()
	first, second := m.applyOnce(batch, apply, command), m.applyOnce(discardedBatch, apply, command)
	if err := cmp.Or(first.err, second.err); err != nil {
		return nil, err
	}
	if !first.equals(second) {
		return nil, errNotDeterministic
	}
	batch.SetApplied(1 /* index */, 1 /* term */, raft.Membership{})
	if err := batch.Commit(); err != nil {
		return nil, err
	}
	m.disk.Flush() // This frees memory, because the model keeps every version until it is flushed.
	return decodeOutcome(first.outcome)
}

// applyResult holds the effects of one call of an ApplyFunc.
type applyResult struct {
	outcome []byte
	changes []change
	err     error
}

// applyOnce runs a command on a new machine, which writes to b.
func (mem *MemState) applyOnce(b *statestore.Batch, apply ApplyFunc, command []byte) applyResult {
	m := machine{apply: apply, state: State{View: View{get: b.Get, newIter: b.Iter}, stamp: mem.Now.UnixMilli()}}
	commandCopy := bytes.Clone(command)
	outcome := m.run(b, commandCopy)
	m.state.get = nil
	switch {
	case m.state.err != nil:
		return applyResult{err: m.state.err}
	case !bytes.Equal(commandCopy, command):
		return applyResult{err: errors.New("rsm: the ApplyFunc has changed its command")}
	case outcome[0] != outcomeResult:
		return applyResult{outcome: outcome}
	}
	return applyResult{outcome: outcome, changes: m.state.changes.sortedInRange("", "")}
}

func (t applyResult) equals(other applyResult) bool {
	return bytes.Equal(t.outcome, other.outcome) && slices.EqualFunc(t.changes, other.changes, func(a, b change) bool {
		return a.key == b.key && bytes.Equal(a.value, b.value) && (a.value == nil) == (b.value == nil)
	})
}
