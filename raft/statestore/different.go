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
func (r *Replica) MarkDifferent() error { return r.engine.damageRecord().markDifferent(r.id) }

// CanBeMarked reports whether the store marks damaged and different replicas; see Options.OnDamage.
func (r *Replica) CanBeMarked() bool { return r.engine.damageRecord().SurvivesDamage() }

// AcceptDifference durably removes the mark of MarkDifferent, and keeps the data. It is for the last remaining
// replica of a group, which no other replica can repair.
func (r *Replica) AcceptDifference() error {
	if !r.Different() {
		return nil
	}
	return r.engine.damageRecord().acceptDifference(r.id)
}

// Different reports whether the replica is marked as different.
func (r *Replica) Different() bool { return r.engine.damageRecord().different().has(r.id) }

func (c *containment) different() *marks { return &c.differentMarks }

func (c *containment) differentPath(id raft.ReplicaKey) string {
	return c.fs.PathJoin(c.dir, fmt.Sprintf(differentName, id.Group, id.Replica))
}

func (c *containment) markDifferent(id raft.ReplicaKey) error {
	if !c.SurvivesDamage() {
		return errNoMarks
	}
	// A different replica also counts as damaged, so that the store's user repairs it.
	return c.withRepairLock(func() error {
		if c.different().has(id) {
			return nil
		}
		if err := c.writeMark(c.differentPath(id)); err != nil {
			return c.life.fail(fmt.Errorf("mark a replica as different: %w", err))
		}
		c.different().add(id)
		c.damaged().add(id)
		c.onDamage(id)
		return nil
	})
}

func (c *containment) acceptDifference(id raft.ReplicaKey) error {
	return c.withRepairLock(func() error {
		if err := c.unmarkDifferent(id); err != nil {
			return err
		}
		return c.unmarkIfRepaired(id)
	})
}

// unmarkDifferent durably removes the mark, after the whole state was replaced or the difference was accepted. The
// caller holds repairLock.
func (c *containment) unmarkDifferent(id raft.ReplicaKey) error {
	if !c.different().has(id) {
		return nil
	}
	if err := c.removeDurably(c.differentPath(id)); err != nil {
		return c.life.fail(fmt.Errorf("remove the mark of a different replica: %w", err))
	}
	c.different().remove(id)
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
