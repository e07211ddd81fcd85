package statestore

import (
	"bytes"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft"
)

// modelDamage is the damage of a Model. The model's lock guards spans and onDamage.
type modelDamage struct {
	spans    map[raft.ReplicaKey]pebble.KeyRange
	onDamage func(raft.ReplicaKey)
	marks    marks

	different marks
}

// Damage makes the keys in [lo, hi) of a replica unreadable, until its state is replaced. A nil bound means no bound.
// The store notices it when such a key is read.
func (m *Model) Damage(id raft.ReplicaKey, lo, hi []byte) {
	lo, hi = m.Inspect().Replica(id).bounds(lo, hi)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.damage.spans == nil {
		m.damage.spans = make(map[raft.ReplicaKey]pebble.KeyRange)
	}
	m.damage.spans[id] = pebble.KeyRange{Start: lo, End: hi}
}

// HasDamage reports whether a replica has unreadable keys, whether or not the store has noticed.
func (m *Model) HasDamage(id raft.ReplicaKey) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, has := m.damage.spans[id]
	return has
}

// OnDamage is Options.OnDamage for all stores on the model, at any feature level.
func (m *Model) OnDamage(marked func(raft.ReplicaKey)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.damage.onDamage = marked
}

// Inspect returns a store that can also read damaged keys. It is for the checks of a test.
func (m *Model) Inspect() *Store {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &Store{engine: modelEngine{model: m, generation: m.generation, inspects: true}}
}

// check returns an error if a key is unreadable, and marks its replica.
func (e modelEngine) check(key []byte) error {
	id := splitPrefix(key)
	e.model.mu.Lock()
	span, has := e.model.damage.spans[id]
	e.model.mu.Unlock()
	if !has || e.inspects || bytes.Compare(key, span.Start) < 0 || bytes.Compare(key, span.End) >= 0 {
		return nil
	}
	err := fmt.Errorf("key %x: %w", key, pebble.ErrCorruption)
	e.contain(id, err)
	return err
}

func (e modelEngine) damaged() *marks { return &e.model.damage.marks }

func (e modelEngine) contain(id raft.ReplicaKey, _ error) bool {
	e.model.mu.Lock()
	onDamage := e.model.damage.onDamage
	e.model.mu.Unlock()
	if onDamage == nil || !e.current() {
		return false
	}
	if !e.damaged().has(id) {
		e.damaged().add(id)
		onDamage(id)
	}
	return true
}
