package shardctrler

import (
	"fmt"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Machine is the state machine of the config group on one node. It holds the state in
// memory, and stores each changed record in the batch that also has the applied index.
// Readers see the state when that batch is committed. Only one goroutine at a time may
// apply.
type Machine struct {
	highest   uint32          // feature level that it understands
	applied   *topology.State // of the goroutine that applies
	published atomic.Pointer[publication]
	changed   signal
	// halted is true while the state is outdated or wrong, and waits for a repair.
	halted atomic.Bool
}

// publication is a state that readers see, with its map.
type publication struct {
	state *topology.State
	table *shardmap.Map
}

// NewMachine returns a machine that has applied nothing.
func NewMachine() *Machine {
	m := &Machine{highest: protocol.Highest, applied: new(topology.State)}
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
	m.show(&publication{state: s, table: s.Map()}) // A repair may change the map, but not its revision.
	return nil
}

// accept goes on from a state, unless this build is too old for its feature level: then it
// would apply the next entries differently.
func (m *Machine) accept(s *topology.State) error {
	if level := s.FeatureLevel(); level > m.highest {
		return fmt.Errorf("config group: %w: it has feature level %d, and this version supports only levels up to %d", raft.ErrNewerVersion, level, m.highest)
	}
	m.applied = s
	return nil
}

// publish lets readers see the applied state. It makes a new map only if the revision
// has changed.
func (m *Machine) publish() {
	before := m.published.Load()
	if before != nil && before.state == m.applied {
		return
	}
	p := &publication{state: m.applied}
	if before != nil && before.state.Revision == m.applied.Revision && before.state.ClusterID == m.applied.ClusterID {
		p.table = before.table
	} else {
		p.table = m.applied.Map()
	}
	m.show(p)
}

func (m *Machine) show(p *publication) {
	m.published.Store(p)
	m.changed.fire()
}

// State returns the latest published state. It is never modified.
func (m *Machine) State() *topology.State { return m.published.Load().state }

// Map returns the latest published map; nil before Init.
func (m *Machine) Map() *shardmap.Map {
	p := m.published.Load()
	if !p.state.Initialised() {
		return nil
	}
	return p.table
}

// Changed returns a channel that is closed when a later state is published.
func (m *Machine) Changed() <-chan struct{} { return m.changed.wait() }
