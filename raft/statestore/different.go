package statestore

import (
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// ErrDifferent is the error of Snapshot if the replica is marked as different.
var ErrDifferent = errors.New("the replica differs from the majority of its group")

var errNoMarks = errors.New("this store cannot mark replicas")

// differentName is the format of the name of the file that marks a replica as different.
// Its arguments are the group ID and the replica ID.
const differentName = "DIFFERENT-%d-%d"

// MarkDifferent durably records that the replica holds wrong data although its checksums
// are valid. It then counts as damaged too. Only an Install, Destroy or AcceptDifference
// removes the mark. MarkDifferent needs Options.OnDamage.
func (r *Replica) MarkDifferent() error { return r.engine.markDifferent(r.id) }

// CanBeMarked reports whether the store marks damaged and different replicas; see Options.OnDamage.
func (r *Replica) CanBeMarked() bool { return r.engine.survivesDamage() }

// AcceptDifference durably removes the mark of MarkDifferent, and keeps the data. It is for the last remaining
// replica of a group, which no other replica can repair.
func (r *Replica) AcceptDifference() error {
	if !r.Different() {
		return nil
	}
	return r.engine.acceptDifference(r.id)
}

// Different reports whether the replica is marked as different.
func (r *Replica) Different() bool { return r.engine.different().has(r.id) }

func (e *pebbleEngine) different() *marks { return &e.damage.different }

func (e *pebbleEngine) differentPath(id raft.ReplicaKey) string {
	return e.fs.PathJoin(e.damage.dir, fmt.Sprintf(differentName, id.Group, id.Replica))
}

func (e *pebbleEngine) markDifferent(id raft.ReplicaKey) error {
	if !e.survivesDamage() {
		return errNoMarks
	}
	// A different replica also counts as damaged, so that the store's user repairs it.
	return e.damage.withRepairLock(func() error {
		if e.different().has(id) {
			return nil
		}
		if err := e.writeMark(e.differentPath(id)); err != nil {
			return e.fail(fmt.Errorf("mark a replica as different: %w", err))
		}
		e.different().add(id)
		e.damaged().add(id)
		e.damage.onDamage(id)
		return nil
	})
}

func (e *pebbleEngine) acceptDifference(id raft.ReplicaKey) error {
	return e.damage.withRepairLock(func() error {
		if err := e.unmarkDifferent(id); err != nil {
			return err
		}
		return e.unmarkIfRepaired(id)
	})
}

// unmarkDifferent durably removes the mark, after the whole state was replaced or the difference was accepted. The
// caller holds repairLock.
func (e *pebbleEngine) unmarkDifferent(id raft.ReplicaKey) error {
	if !e.different().has(id) {
		return nil
	}
	if err := e.removeDurably(e.differentPath(id)); err != nil {
		return e.fail(fmt.Errorf("remove the mark of a different replica: %w", err))
	}
	e.different().remove(id)
	return nil
}

func (e modelEngine) different() *marks { return &e.model.damage.different }

func (e modelEngine) markDifferent(id raft.ReplicaKey) error {
	e.model.mu.Lock()
	onDamage := e.model.damage.onDamage
	e.model.mu.Unlock()
	if onDamage == nil || !e.isCurrent() {
		return errNoMarks
	}
	e.different().add(id)
	e.damaged().add(id)
	onDamage(id)
	return nil
}

func (e modelEngine) acceptDifference(id raft.ReplicaKey) error {
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	e.different().remove(id)
	if !e.model.damage.located.Overlaps(spanOf(id)) {
		e.damaged().remove(id)
	}
	return nil
}
