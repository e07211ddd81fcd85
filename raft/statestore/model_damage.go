package statestore

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// modelDamage simulates disk corruption in a Model, the in-memory store for tests. A test makes key ranges unreadable, and
// the first read of one marks its replica as damaged, as in the real store. The model's lock guards all fields except the
// marks.
type modelDamage struct {
	// spans holds all damage. The field located holds the part of it that reads have found.
	spans, located span.Set
	// unreadableRecords holds, for each replica, the content of the applied record that is unreadable. A record with
	// other content was written later, and is readable.
	unreadableRecords map[raft.ReplicaKey]string
	onDamage          func(raft.ReplicaKey)
	marks             marks

	different, unconfirmed marks
}

// clearSpan removes the damage from a span. It also removes the replica's mark if no other
// damage is known.
func (d *modelDamage) clearSpan(s span.Span) {
	id := splitPrefix(s.Lo)
	d.spans = d.spans.Without(s)
	d.located = d.located.Without(s)
	if !d.different.has(id) && !d.located.Overlaps(spanOf(id)) {
		d.marks.remove(id)
	}
}

// clearReplica removes all damage of a replica. The span must cover the whole replica.
func (d *modelDamage) clearReplica(s span.Span) {
	d.different.remove(splitPrefix(s.Lo))
	delete(d.unreadableRecords, splitPrefix(s.Lo))
	d.clearSpan(s)
}

// Damage makes the keys in [lo, hi) of a replica unreadable, until an Install or a Patch replaces them. A nil bound means
// no bound. Each call adds a range, which the store notices when one of its keys is read.
func (m *Model) Damage(id raft.ReplicaKey, lo, hi []byte) {
	lo, hi = m.Inspect().Replica(id).bounds(lo, hi)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.damage.spans = m.damage.spans.With(span.Of(lo, hi))
}

// DamageApplied makes the durable applied record of a replica unreadable. A later commit writes a readable one.
func (m *Model) DamageApplied(id raft.ReplicaKey) {
	prefix := spanOf(id).Lo
	m.mu.Lock()
	defer m.mu.Unlock()
	record, ok := treeGet(m.durable, prefix)
	if !ok {
		return
	}
	if m.damage.unreadableRecords == nil {
		m.damage.unreadableRecords = make(map[raft.ReplicaKey]string)
	}
	m.damage.unreadableRecords[id] = string(record)
	m.damage.spans = m.damage.spans.With(span.Of(prefix, span.KeyAfter(prefix)))
}

// HasDamage reports whether a replica has unreadable keys, whether or not the store has noticed.
func (m *Model) HasDamage(id raft.ReplicaKey) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.damage.spans.Overlaps(spanOf(id))
}

// HasDamageAt is HasDamage for one key, which need not exist.
func (m *Model) HasDamageAt(id raft.ReplicaKey, key []byte) bool {
	key = m.Inspect().Replica(id).key(key)
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.damage.spans.Contains(key)
}

// OnDamage sets the function that is called when a replica is marked as damaged, like Options.OnDamage. It
// applies to all stores on the model, at any feature level.
func (m *Model) OnDamage(onDamage func(raft.ReplicaKey)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.damage.onDamage = onDamage
}

// Inspect returns a store that can also read damaged keys. It is for the checks of a test.
func (m *Model) Inspect() *Store {
	m.mu.Lock()
	defer m.mu.Unlock()
	return newStore(modelEngine{model: m, generation: m.generation, ignoresDamage: true})
}

// check returns an error if a key is unreadable, and marks its replica.
func (e modelEngine) check(key []byte) error {
	if e.ignoresDamage || !e.model.locate(key) {
		return nil
	}
	err := fmt.Errorf("key %x: %w", key, pebble.ErrCorruption)
	e.contain(splitPrefix(key), err)
	return err
}

// locate reports whether a key is unreadable, and records the range around it.
func (m *Model) locate(key []byte) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, id := &m.damage, splitPrefix(key)
	if !d.spans.Contains(key) {
		return false
	}
	if record, _ := treeGet(m.newest(), key); len(key) == prefixBytes && string(record) != d.unreadableRecords[id] {
		return false
	}
	for _, s := range d.spans.Within(spanOf(id)) {
		if s.Contains(key) {
			d.located = d.located.With(s)
		}
	}
	return true
}

func (e modelEngine) damageRecord() damageRecord { return e }

func (e modelEngine) unreadable() span.Set {
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	return e.model.damage.located
}

func (e modelEngine) owners() (ids []raft.ReplicaKey) {
	_ = e.model.Inspect().EachApplied(func(id raft.ReplicaKey, _ raft.Index) { ids = append(ids, id) })
	return ids
}

func (e modelEngine) SurvivesDamage() bool {
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	return e.model.damage.onDamage != nil
}

func (e modelEngine) damaged() *marks { return &e.model.damage.marks }

func (e modelEngine) contain(id raft.ReplicaKey, _ error) bool {
	e.model.mu.Lock()
	onDamage := e.model.damage.onDamage
	e.model.mu.Unlock()
	if onDamage == nil || !e.isCurrent() {
		return false
	}
	if !e.damaged().has(id) {
		e.damaged().add(id)
		onDamage(id)
	}
	return true
}
