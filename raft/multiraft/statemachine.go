package multiraft

import (
	"context"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// StateMachine applies the commands of a group's log. Each replica has its own. The host calls the
// methods from one goroutine at a time.
type StateMachine interface {
	// Apply applies the commands of one entry and writes the changes to b, which also contains the
	// applied index. An entry must have the same effect at every replica. results has one element
	// for each command. If Apply returns an error, the node stops, because the state machine has
	// met a command that it must not skip. For exceptions see ReplicaSpec.HaltOnDamage and Isolated.
	Apply(b *statestore.Batch, e Applied, results []any) error
	// Finish is called once for each batch, after its last entry and before the commit. It writes
	// values that every entry changes, so that the batch contains them only once. The resulting
	// state must not depend on how entries are grouped into batches.
	Finish(b *statestore.Batch)
	// Restored is called after the start, after a snapshot was installed, and before a halted replica resumes. It
	// reads r to rebuild what the state machine keeps in memory.
	Restored(r *statestore.Replica) error
	// Committed is called when readers of the state store can see the entries through index, before
	// their proposers get the results.
	Committed(index raft.Index)
}

// DamageObserver may be implemented by a StateMachine whose readers bypass the host.
type DamageObserver interface {
	// SetDamage is called whenever the condition of the replica changes. It may run at the same time as the other
	// methods, and must not block.
	SetDamage(raft.Damage)
}

// Prefacer may be implemented by a StateMachine whose commands must not run before a certain time. It cannot ensure that
// with Host.GroupClock, because that clock may step back before the entry gets its timestamp.
type Prefacer interface {
	// Preface is called at the leader for each new entry. It returns a small command that the entry gets before all
	// others, or nil. It may run at the same time as the other methods, and must not block.
	Preface(stamp int64) (command []byte)
}

// BatchEnder may be implemented by a StateMachine that sometimes needs its state after a particular entry in the store.
type BatchEnder interface {
	// EndsBatch is called between two entries. If it returns true, the batch is committed before the second one.
	EndsBatch() bool
}

// Applied is a command entry as it is passed to StateMachine.Apply.
type Applied struct {
	Index raft.Index
	Term  raft.Term
	// Stamp is the leader's timestamp in Unix milliseconds. It may be lower than that of an earlier entry.
	Stamp int64
	// Floor is raft.Membership.Floor of the applied membership: the replica ID below which a recovered group ignores
	// its lost replicas. It starts at 0 and rises with each recovery of the group.
	Floor raft.ReplicaID
	// Commands share memory with the log. Do not modify them, and copy any data that must be kept.
	Commands [][]byte
	// Waited is true if a proposer on this node is waiting for the results. Otherwise Apply may leave the results nil.
	Waited bool
}

// ReplicaSpec describes a replica for Start.
type ReplicaSpec struct {
	Group   raft.GroupID
	Replica raft.ReplicaID
	// First is the first membership of the group. If its Epoch is 0, the replica starts empty, and
	// learns the membership from the leader's log or snapshot. First is ignored if the node has
	// already recorded the replica.
	First raft.Membership
	// Preferred is the node that should lead and therefore campaigns first, or 0 if there is no preference.
	Preferred raft.NodeID
	// Lazy makes a follower apply its entries only once per tick, which saves CPU under load. It still applies them at
	// once if a read or a proposal is waiting.
	//
	// Lazy has a second effect, on group 1 only. If Lazy is false, that group is taken to be raft.ConfigGroup, whose
	// leader announces each commit to the followers at once. If Lazy is true, group 1 is treated like any other group.
	Lazy bool
	// HaltOnDamage halts only this replica, instead of the whole host, if Apply or the first Restored encounters
	// damaged data. It requires statestore.Options.OnDamage. After a halt, the next call to the state machine is
	// Restored, which must discard whatever the failed call has left in memory.
	HaltOnDamage bool
	// Isolated keeps a state machine that hangs, or returns ErrSuspend, from stopping other groups. Only this replica
	// is then suspended; see Host.Suspended. Hanging calls are not detected with Options.Manual.
	Isolated bool
	// Dispensable reports whether the state machine can continue without the records in a range. Host.Recover deletes
	// such a range if it is unreadable. It may be nil.
	Dispensable func(statestore.KeyRange) bool
	// BeforeLoss is called before Host.Recover deletes unreadable records, while the replica applies nothing. The
	// ranges in lost are sorted and disjoint, and the view can read everything that is known to be readable. It
	// returns further ranges that must be deleted too, such as the other parts of a value, and may write to b. All of
	// that becomes durable before the unreadable records are gone. It may be called again for the same ranges, and may
	// be nil.
	//
	// lastIndex is the end of the log at the recovery. The replica still applies the entries up to there, although
	// they were proposed for a state without the loss.
	BeforeLoss func(ctx context.Context, view *statestore.View, lost []statestore.KeyRange, lastIndex raft.Index, b *statestore.Batch) (dependents []statestore.KeyRange, err error)
	// NewStateMachine is called once, by Start.
	NewStateMachine func(*statestore.Replica) StateMachine
}

// applyEntries applies entries, usually in one batch of the state store. It adds to s the waiters
// that must be answered afterwards.
func (r *replica) applyEntries(entries []raft.Entry, s *applyScratch) error {
	nextIndex := r.apply.appliedIndex() + 1
	if entries[0].Index != nextIndex {
		assert.Failed("group %d replica %d applies entry %d behind %d", r.key.Group, r.key.Replica, entries[0].Index, nextIndex-1)
	}
	for len(entries) > 0 {
		n, err := r.applyBatch(entries, s)
		if err != nil {
			return err
		}
		entries = entries[n:]
	}
	return nil
}

// applyBatch applies as many entries as fit in one batch, and returns their number.
func (r *replica) applyBatch(entries []raft.Entry, s *applyScratch) (n int, err error) {
	b := r.state.NewBatch()
	defer b.Close()
	for n < len(entries) && (n == 0 || r.mayContinue(b)) {
		e := &entries[n]
		if err := r.applyEntry(b, e, s); err != nil {
			return n, fmt.Errorf("entry %d of term %d: %w", e.Index, e.Term, err)
		}
		n++
	}
	r.machine.Finish(b)
	last := &entries[n-1]
	b.SetApplied(last.Index, last.Term, r.appliedMembership)
	if err := b.Commit(); err != nil {
		return n, err
	}
	r.machine.Committed(last.Index)
	return n, nil
}

// mayContinue reports whether a batch may take another entry.
func (r *replica) mayContinue(b *statestore.Batch) bool {
	if ender, ok := r.machine.(BatchEnder); ok && ender.EndsBatch() {
		return false
	}
	return b.Bytes() < r.worker.h.opts.Limits.EffectBytes
}

func (r *replica) applyEntry(b *statestore.Batch, e *raft.Entry, s *applyScratch) error {
	w := r.outcomes.removeAt(e.Index)
	// The applier now owns the waiter and must answer it, even after an error.
	if w != nil {
		s.answers = append(s.answers, appliedWaiter{waiter: w, term: e.Term})
	}
	firstResult := len(s.results)
	switch e.Kind {
	case raft.EntryNoop:
	case raft.EntryCommand:
		if err := r.applyCommands(b, e, s, hasWaiterForTerm(w, e.Term)); err != nil {
			return err
		}
	case raft.EntryMembership:
		m, err := raft.DecodeMembership(e.Data)
		if err != nil {
			return err
		}
		r.appliedMembership = m
		s.membership = &m
		s.results = append(s.results, m)
	default:
		return fmt.Errorf("%w: %w: kind %d", errEntry, raft.ErrNewerVersion, e.Kind)
	}
	if w != nil {
		s.answers[len(s.answers)-1].results = s.results[firstResult:len(s.results):len(s.results)]
	}
	return nil
}

func (r *replica) applyCommands(b *statestore.Batch, e *raft.Entry, s *applyScratch, hasWaiter bool) error {
	firstCommand, firstResult := len(s.commands), len(s.results)
	stamp, commands, err := decodeCommands(e.Data, s.commands)
	if err != nil {
		return err
	}
	s.commands = commands
	for range len(commands) - firstCommand {
		s.results = append(s.results, nil)
	}
	if r.spec.Isolated {
		r.suspension.setInApply(true)
		defer r.suspension.setInApply(false)
	}
	return r.machine.Apply(b, Applied{
		Index:    e.Index,
		Term:     e.Term,
		Stamp:    stamp,
		Floor:    r.appliedMembership.Floor,
		Commands: commands[firstCommand:len(commands):len(commands)],
		Waited:   hasWaiter,
	}, s.results[firstResult:len(s.results):len(s.results)])
}

// hasWaiterForTerm reports whether a proposer waits for the entry of this term.
func hasWaiterForTerm(w *waiter, term raft.Term) bool {
	for ; w != nil; w = w.next {
		if w.term == term {
			return true
		}
	}
	return false
}
