package statestore

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// unconfirmedName is the name of the file that marks a replica as unconfirmed, with its group and its replica id.
const unconfirmedName = "UNCONFIRMED-%d-%d"

// SetUnconfirmed durably records whether the replica has exchanged records with another one that no third has
// confirmed. The store only keeps this mark. If it cannot be written, it lasts until the store is closed.
func (r *Replica) SetUnconfirmed(marked bool) error {
	if marked == r.Unconfirmed() {
		return nil
	}
	return r.engine.setUnconfirmed(r.id, marked)
}

// Unconfirmed returns the mark of SetUnconfirmed.
func (r *Replica) Unconfirmed() bool { return r.engine.unconfirmed().has(r.id) }

func (e *pebbleEngine) unconfirmed() *marks { return &e.damage.unconfirmed }

func (e *pebbleEngine) setUnconfirmed(id raft.ReplicaKey, marked bool) error {
	path := e.fs.PathJoin(e.damage.dir, fmt.Sprintf(unconfirmedName, id.Group, id.Replica))
	return e.damage.inTurn(func() error {
		if marked {
			e.unconfirmed().add(id)
			return disk.WriteFile(e.fs, path, nil)
		}
		e.unconfirmed().remove(id)
		return e.removeDurably(path)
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
