package shardctrler

import (
	"fmt"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Machine is the state machine of the config group on one node. It holds the state in memory, and stores each
// changed record in the same batch as the applied index. Readers see the state when that batch is committed. Only
// one goroutine at a time may apply.
type Machine struct {
	// highestLevel is the highest feature level that this build supports.
	highestLevel uint32
	// applied is owned by the goroutine that applies entries.
	applied *topology.State
	// published is the state that readers see. It lags behind the field applied until the batch is committed.
	published atomic.Pointer[publication]
	changed   wakeup.Broadcast
	// halted is true while the state is outdated or wrong and the replica is waiting for a repair.
	halted atomic.Bool
	// orders is nil if no orders are logged.
	orders *orderLog
}

// publication is a state that has been made visible to readers, together with its shard map.
type publication struct {
	state    *topology.State
	shardMap *shardmap.Map
}

// NewMachine returns a machine that has applied nothing.
func NewMachine() *Machine {
	m := &Machine{highestLevel: protocol.Highest, applied: new(topology.State)}
	m.publish()
	return m
}

// applyEntry applies the commands of one entry and stores what changed.
func (m *Machine) applyEntry(w topology.RecordWriter, index raft.Index, stamp int64, encoded [][]byte, results []any) error {
	next, err := m.applied.ApplyEntry(w, index, stamp, encoded, results)
	if err != nil {
		return fmt.Errorf("config group: %w", err)
	}
	return m.accept(next)
}

// restore reads the state from its records and publishes it.
func (m *Machine) restore(r topology.RecordReader) error {
	s, err := topology.Restore(r)
	if err != nil {
		return fmt.Errorf("config group: %w", err)
	}
	if err := m.accept(s); err != nil {
		return err
	}
	// Always rebuild the map, because a repair may change it without changing its revision.
	m.setPublished(&publication{state: s, shardMap: s.Map()})
	return nil
}

// accept makes s the applied state. It fails if this build does not support the feature level of s, because it
// would then apply the next entries differently from other replicas.
func (m *Machine) accept(s *topology.State) error {
	if level := s.FeatureLevel(); level > m.highestLevel {
		return fmt.Errorf("config group: %w: it has feature level %d, and this version supports only levels up to %d", raft.ErrNewerVersion, level, m.highestLevel)
	}
	m.applied = s
	return nil
}

// publish lets readers see the applied state. It makes a new map only if the revision
// has changed.
func (m *Machine) publish() {
	previous := m.published.Load()
	if previous != nil && previous.state == m.applied {
		return
	}
	p := &publication{state: m.applied}
	if previous != nil && previous.state.Revision == m.applied.Revision && previous.state.ClusterID == m.applied.ClusterID {
		p.shardMap = previous.shardMap
	} else {
		p.shardMap = m.applied.Map()
	}
	m.setPublished(p)
}

func (m *Machine) setPublished(p *publication) {
	if previous := m.published.Swap(p); previous != nil && m.orders != nil {
		m.orders.write(p.state, previous.state.LastEvent)
	}
	m.changed.Fire()
}

// State returns the latest published state. It is never modified.
func (m *Machine) State() *topology.State { return m.published.Load().state }

// Map returns the latest published map, or nil before Init.
func (m *Machine) Map() *shardmap.Map {
	p := m.published.Load()
	if !p.state.Initialised() {
		return nil
	}
	return p.shardMap
}

// Changed returns a channel that is closed when a later state is published.
func (m *Machine) Changed() <-chan struct{} { return m.changed.Wait() }
