package statestore

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// unconfirmedName is the format of the name of the file that marks a replica as
// unconfirmed. Its arguments are the group ID and the replica ID.
const unconfirmedName = "UNCONFIRMED-%d-%d"

// SetUnconfirmed durably records whether the replica is unconfirmed: it has sent or received a copy of data
// that no third replica has confirmed, so that both replicas may hold the same wrong record.
// The store only keeps the mark and does not act on it. If the mark cannot be written to disk, it is still
// kept in memory until the store is closed.
func (r *Replica) SetUnconfirmed(marked bool) error {
	if marked == r.Unconfirmed() {
		return nil
	}
	return r.engine.damageRecord().setUnconfirmed(r.id, marked)
}

// Unconfirmed reports whether the replica has the mark that SetUnconfirmed sets.
func (r *Replica) Unconfirmed() bool { return r.engine.damageRecord().unconfirmed().has(r.id) }

func (c *containment) unconfirmed() *marks { return &c.unconfirmedMarks }

func (c *containment) setUnconfirmed(id raft.ReplicaKey, marked bool) error {
	path := c.fs.PathJoin(c.dir, fmt.Sprintf(unconfirmedName, id.Group, id.Replica))
	return c.withRepairLock(func() error {
		if marked {
			c.unconfirmed().add(id)
			return disk.WriteFile(c.fs, path, nil)
		}
		c.unconfirmed().remove(id)
		return c.removeDurably(path)
	})
}

func (e modelEngine) unconfirmed() *marks { return &e.model.damage.unconfirmed }

func (e modelEngine) setUnconfirmed(id raft.ReplicaKey, marked bool) error {
	if marked {
		e.unconfirmed().add(id)
	} else {
		e.unconfirmed().remove(id)
	}
	return nil
}
