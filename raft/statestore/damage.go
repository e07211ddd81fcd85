package statestore

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// IsDamage reports whether a read failed because the disk returned something other than what was written. The store
// then stops or marks the replica: see Options.OnDamage.
func IsDamage(err error) bool { return pebblefiles.IsDamage(err) }

// Damaged lists the replicas that are marked as damaged, sorted by id.
func (s *Store) Damaged() []raft.ReplicaKey { return s.engine.damageRecord().damaged().list() }

// Damaged reports whether the replica is marked as damaged. An Install or Destroy removes the mark. See also Patch
// and Options.OnMended.
func (r *Replica) Damaged() bool { return r.engine.damageRecord().damaged().has(r.id) }

// Contain durably marks the replica as damaged after a read has failed with err, so that the store can keep running. It
// returns false if err is another kind of failure, or if this store stops on damage.
func (r *Replica) Contain(err error) bool {
	return IsDamage(err) && r.engine.damageRecord().contain(r.id, err)
}

// marks is a set of replicas that have a mark, such as "damaged". It is safe for concurrent use.
type marks struct {
	mu  sync.Mutex // mu guards ids.
	ids map[raft.ReplicaKey]bool
}

func (m *marks) has(id raft.ReplicaKey) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ids[id]
}

func (m *marks) add(id raft.ReplicaKey) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ids == nil {
		m.ids = make(map[raft.ReplicaKey]bool)
	}
	m.ids[id] = true
}

func (m *marks) remove(id raft.ReplicaKey) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.ids, id)
}

func (m *marks) list() []raft.ReplicaKey {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.SortedFunc(maps.Keys(m.ids), func(a, b raft.ReplicaKey) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Replica, b.Replica))
	})
}
